"""`weir produce` and `weir consume`, as a user of a shell meets them."""

import base64
import fcntl
import json
import os
import random
import select
import signal
import socket
import subprocess
import termios
import time
import urllib.request
from pathlib import Path

import pytest

from client.shared import ALL, KAFKA_4, TOOLS, WEIR, on
from weirtest import brokers, kit
from weirtest.kit import WAIT, check, equal, wait_until

MIB = 1 << 20
QUICK_GROUP = ("-X", "heartbeat.interval.ms=200", "-X", "session.timeout.ms=6000")


def start(t, command, *arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE):
    return subprocess.Popen([t.weir, command, "-b", t.bootstrap, *map(str, arguments)], stdin=stdin, stdout=stdout, stderr=subprocess.PIPE)


def finish(process, stdin=None):
    """The output of a command that must succeed silently."""
    out, err = process.communicate(stdin, WAIT)
    equal((process.returncode, err), (0, b""), f"exit code and standard error of {process.args[1:]}")
    return out


def fails(process, *parts, stdin=None, code=1):
    """The output of a command that must fail with a reason that has all of `parts`."""
    out, err = process.communicate(stdin, WAIT)
    check(process.returncode == code and all(part in err.decode() for part in parts), process.args[1:], process.returncode, err)
    check(code == 2 or err.count(b"\n") == 1, "not one line:", err)
    return out


def produce(t, topic, data, *arguments):
    equal(finish(start(t, "produce", "-t", topic, *arguments), data), b"", "output of produce")


def consume(t, topic, *arguments):
    return finish(start(t, "consume", "-t", topic, "--from-beginning", "-e", *arguments))


def numbered(count, first=0):
    return b"".join(b"%099d\n" % number for number in range(first, first + count))


def committed(t, group):
    from confluent_kafka import ConsumerGroupTopicPartitions
    found = t.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result(WAIT)
    return {partition.partition: partition.offset for partition in found.topic_partitions}


def members(t, group):
    return t.admin.describe_consumer_groups([group])[group].result(WAIT).members


def wait_blocked(process):
    """Waits until the pipe of standard output has no free page. Its bytes do not show that, because a short write can take a page."""
    with open(f"/proc/self/fd/{process.stdout.fileno()}", "wb") as pipe:
        wait_until(lambda: not select.select([], [pipe], [], 0)[1], "a full pipe")


def rss_anon(process):
    return int(Path(f"/proc/{process.pid}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024


@on(*ALL)
@pytest.mark.seconds(4)
def test_lines_codecs_and_offsets(t):
    topic, data = t.topic(), b"plain\n\n\xff\x00 binary\r\n" + b"x" * 10_000 + b"\n"
    for codec in kit.CODECS:
        produce(t, topic, data[:-1], "-z", codec, "--keep-bytes")
    equal(finish(start(t, "consume", "--topic", topic, "--from-beginning", "--max-messages", 20, "--buffer-memory", "16MiB")), data * 5, "all")
    equal(consume(t, topic, "-c", 1), b"plain\n", "-c 1")
    equal(consume(t, topic, "-c", 0), b"", "-c 0")
    for offset, expected in (("16", data), ("-8", data * 2), ("-999", data * 5), ("s@1", data * 5)):
        equal(finish(start(t, "consume", "-t", topic, "-p", 0, "-o", offset, "-e")), expected, f"-o {offset}")
    for offset in ("end", "s@9999999999999"):
        equal(fails(start(t, "consume", "-t", topic, "-p", 0, "-o", offset, "-e"), "no record was printed", code=0), b"", f"-o {offset}")
    equal(finish(start(t, "consume", "-t", topic, "--timeout-ms", 300)), b"", "the default is the end")
    t.prove("bytes are unchanged in every codec, from each kind of offset")


@on(WEIR)
@pytest.mark.seconds(2)
def test_crlf_and_a_byte_order_mark_are_not_data(t):
    bom = b"\xef\xbb\xbf"
    for data, arguments, expected in (
        (bom + b"a:NULL\r\nb:x\ry\r\n", ("-K:", "--property", "null.marker=NULL"), b"a=null\nb=x\ry\n"),
        (b"a:\r\n" + bom + b"b:1\r\n", ("-K:", "-Z"), b"a=null\n" + bom + b"b=1\n"),
        (bom + b'{"key":"a","value":"x"}\r\n', ("-J",), b"a=x\n"),
        (b"a:1\r\n\r\n \nb:2\n\n", ("-K:",), b"a=1\nb=2\n"),
        (b"a:1\r;", ("-K:", "-D;"), b"a=1\r\n"),
        (bom + b"a:1\r\n", ("-K:", "--keep-bytes"), bom + b"a=1\r\n"),
    ):
        topic = t.topic()
        produce(t, topic, data, *arguments)
        equal(consume(t, topic, "-K", "="), expected, f"{data} with {arguments}")
    for encoding in ("utf-16-le", "utf-16-be"):
        fails(start(t, "produce", "-t", topic), "UTF-16", "0 records were delivered", stdin="\ufeffa\r\n".encode(encoding))
    fails(start(t, "produce", "-t", topic), "warning", r"-D '\r'", stdin=b"a\rb\r", code=0)
    t.prove("tombstones and keys survive a file from Windows, --keep-bytes keeps every byte, and UTF-16 and CR endings are named")


@on(WEIR)
def test_arguments_of_other_tools_work_or_name_their_replacement(t):
    topic = t.topic()
    produce(t, topic, b"a\n", "-P", "-q")
    equal(consume(t, topic, "-C", "-q", "-u"), b"a\n", "the record")
    fails(start(t, "produce", "-t", topic, "-X", "partitioner=fnv1a"), "warning", "fnv1a", stdin=b"", code=0)
    for given, tip in (
        ("consume -f %s", "--format json"),
        ("consume -Z", "null.literal=NULL"),
        ("consume t -o e@soon", "a duration before now"),
        ("consume --formatter a.B", "Java formatters"),
        ("consume --value-deserializer a.B", "base64"),
        ("consume -P", "weir produce"),
        ("produce -l file", "< FILE"),
        ("produce -p -1", "omit -p"),
        ("produce -F file", "--command-config"),
        ("config --describe --entity-type users", "weir user"),
        ("config --describe --entity-type clients", "weir quota"),
        ("config --describe --client app", "weir quota"),
    ):
        fails(start(t, *given.split()), tip, code=2)
    t.prove("kcat's mode flags are accepted, and each refused argument gets a tip")


@on(WEIR)
@pytest.mark.seconds(4)
@pytest.mark.alone  # A partition that stays paused for 2 s may lose its prefetched batches.
def test_a_slow_group_reader_fetches_nothing_twice(t):
    broker = brokers.Broker(WEIR, t.scratch / "own", {"num.partitions": 12, "offsets.topic.num.partitions": 1})
    t.bootstrap, buffer, delivered = broker.bootstrap, 4 * MIB, 0
    try:
        produce(t, "big", numbered(200_000))
        reader = start(t, "consume", "-t", "big", "-G", "slow", "--from-beginning", "--buffer-memory", buffer)
        for _ in range(10):
            delivered += len(reader.stdout.read(MIB))
            time.sleep(0.25)  # long enough for the command to pause its partitions
        reader.terminate()
        reader.wait(WAIT)
        with urllib.request.urlopen(f"http://{broker.http}/metrics", timeout=WAIT) as page:
            [sent] = [float(line.split()[-1]) for line in page if b'bytesout_total{topic="big"' in line]
    finally:
        broker.kill()
    check(10 * MIB == delivered <= sent <= 1.2 * delivered + buffer, f"{sent} bytes were sent for {delivered}")
    t.prove(f"the broker sent {sent / MIB:.1f} MiB for {delivered // MIB} MiB read, with a buffer of {buffer // MIB} MiB")


@on(WEIR, KAFKA_4)
@pytest.mark.seconds(4)
def test_a_topic_that_is_created_again_is_read_from_its_beginning(t):
    from confluent_kafka.admin import NewTopic
    for protocol in ("classic", "consumer"):
        topic, output = t.topic(), t.scratch / protocol
        produce(t, topic, numbered(10))
        with open(output, "wb") as out:
            reader = start(t, "consume", "-t", topic, "-G", t.name("g"), "--from-beginning", "-X", f"group.protocol={protocol}", stdout=out)

        def has(lines, output=output):
            return set(lines.split()) <= set(output.read_bytes().split())
        wait_until(lambda: has(numbered(10)), "the old records")
        reader.send_signal(signal.SIGSTOP)
        time.sleep(0.7)  # a fetch that is still waiting would reveal the deletion
        t.admin.delete_topics([topic])[topic].result(WAIT)
        wait_until(lambda topic=topic: topic not in t.admin.list_topics(timeout=WAIT).topics, "the deletion")
        t.admin.create_topics([NewTopic(topic, 1)])[topic].result(WAIT)
        produce(t, topic, numbered(25, 100))
        reader.send_signal(signal.SIGCONT)
        wait_until(lambda: has(numbered(25, 100)), f"all new records with the {protocol} protocol")
        reader.terminate()
        reader.communicate(timeout=WAIT)
    t.prove("a member that was suspended meanwhile skips none of the new records")


@on(WEIR)
@pytest.mark.seconds(6)
@pytest.mark.alone  # Each command must find the address within its limit of 1 s.
def test_a_wrong_advertised_address_is_named(t):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        wrong = f"127.0.0.1:{closed.getsockname()[1]}"
        properties = {"advertised.listeners": f"PLAINTEXT://{wrong}", "offsets.topic.num.partitions": 1}
        broker = brokers.Broker(WEIR, t.scratch / "own", properties)
        t.bootstrap = broker.bootstrap
        try:
            for command, group, limit in (
                ("produce", (), ("-X", "delivery.timeout.ms=1000")),
                ("consume", (), ("--timeout-ms", 1000)),
                ("consume", ("-G", "g"), ("--timeout-ms", 1000)),
            ):
                # The first run has no limit, so it also waits until the topic and the coordinator exist.
                with start(t, command, "-t", "t", *group) as run:
                    os.write(run.stdin.fileno(), b"a\n")
                    is_named = any(wrong.encode() in line and b"advertised.listeners" in line for line in run.stderr)
                    run.kill()
                check(is_named, run.args[1:], "ended without the warning")
                run = start(t, command, "-t", "t", *group, *limit)
                said = run.communicate(b"a\n", WAIT)[1].decode()
                check(run.returncode == 1 and (command == "produce" or wrong in said), run.args[1:], run.returncode, said)
        finally:
            broker.kill()
    t.prove("produce and consume, with and without a group, name the address and exit with 1")


@on(KAFKA_4)
@pytest.mark.seconds(8)
def test_the_text_formats_are_those_of_kafkas_tools(t):
    reader = [word for name in ("parse.key=true", "parse.headers=true", "null.marker=NIL") for word in ("--property", name)]
    text = "a:1,b:NIL\tkey\tvalue\twith a tab\nNIL\tNIL\tno key\nc:x:y\ttombstone\tNIL\nNIL\t\t\n"
    ours, theirs = t.topic(), t.topic()
    produce(t, ours, text.encode(), *reader)
    t.run(*brokers.java_command(TOOLS), "org.apache.kafka.tools.ConsoleProducer", "--bootstrap-server", t.bootstrap, "--topic", theirs, *reader, stdin=text)
    # Not print.epoch: ConsoleConsumer prints NOT_PRESENT even for a record that has one.
    formatter = [word for name in ("partition", "offset", "headers", "key") for word in ("--property", f"print.{name}=true")]
    equal(consume(t, ours, *formatter), consume(t, theirs, *formatter), "what both producers wrote")
    formatter += ["--property", "print.timestamp=true", "--property", "key.separator=|", "--property", "null.literal=none"]
    printed = t.run(*brokers.java_command(TOOLS), "org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", t.bootstrap, "--topic", ours,
                    "--partition", 0, "--offset", "earliest", "--max-messages", 4, "--formatter-property", "print.value=true",
                    *(word.replace("--property", "--formatter-property") for word in formatter))
    equal(consume(t, ours, *formatter).decode().splitlines(), printed.splitlines()[-4:], "what both consumers print")
    t.prove("headers, keys and nulls are parsed and printed as by ConsoleProducer and ConsoleConsumer")


@on(WEIR)
@pytest.mark.seconds(2)
def test_kcats_flags_and_json(t):
    from confluent_kafka import Consumer, TopicPartition
    topic, copy, binary = t.topic(retention_ms=-1), t.topic(retention_ms=-1), bytes(range(256))
    produce(t, topic, b"k=v;gone=;", "-K", "=", "-D", ";", "-Z", "-H", "h=1", "-H", "null")
    equal(consume(t, topic, "-K", r"\t", "-D", r"\x00"), b"k\tv\0gone\tnull\0", "-K and -D")
    encoded = base64.b64encode(binary).decode()
    given = {"key_base64": encoded, "value_base64": encoded, "timestamp": 12, "headers": [{"key": "\n", "value_base64": encoded}]}
    produce(t, topic, json.dumps(given).encode() + b'\n\n{"value":"\\u0000\\n\\"\xc3\xa9"}', "--format", "json")
    printed = consume(t, topic, "--format", "json")
    produce(t, copy, printed, "-J")
    equal(consume(t, copy, "-J").replace(copy.encode(), topic.encode()), printed, "the copy")
    equal([(record.get("key"), record.get("value")) for record in map(json.loads, printed.splitlines())],
          [("k", "v"), ("gone", None), (None, None), (None, '\0\n"é')], "text in JSON")
    reader = Consumer({"bootstrap.servers": t.bootstrap, "group.id": t.name("g")})
    reader.assign([TopicPartition(copy, 0, 0)])
    equal([(record.key(), record.value(), record.headers()) for record in reader.consume(3, WAIT)],
          [(b"k", b"v", [("h", b"1"), ("null", None)]), (b"gone", None, [("h", b"1"), ("null", None)]), (binary, binary, [("\n", binary)])],
          "what librdkafka reads")
    t.prove("binary keys, values and headers, tombstones and timestamps survive consume | produce")


@on(WEIR)
@pytest.mark.seconds(2)
def test_without_a_group_new_topics_and_partitions_are_followed(t):
    from confluent_kafka.admin import NewPartitions
    prefix = t.name("follow")
    first = t.topic(prefix)
    produce(t, first, b"one\n")
    process = start(t, "consume", "--include", f"{prefix}.*", "--from-beginning", "-c", 3, "-X", "metadata.max.age.ms=200")
    equal(process.stdout.readline(), b"one\n", "the first record")
    t.admin.create_partitions([NewPartitions(first, 2)])[first].result(WAIT)
    produce(t, first, b"two\n", "-p", 1)
    produce(t, t.topic(prefix), b"three\n")
    equal(sorted(finish(process).split()), [b"three", b"two"], "the later records")
    t.prove("--include reads partitions and topics that appear later, each record once")


@on(*ALL)
@pytest.mark.seconds(8)
def test_a_group_commits_what_was_written(t):
    topic, group, data = t.topic(), t.name("g"), numbered(5000)
    produce(t, topic, data)
    arguments = ("-t", topic, "-G", group, "--from-beginning")
    printed = finish(start(t, "consume", *arguments, "--max-messages", 7))
    equal((committed(t, group), members(t, group)), ({0: 7}, []), "after --max-messages")
    for number in (signal.SIGINT, signal.SIGTERM):
        process = start(t, "consume", *arguments)
        wait_blocked(process)
        printed += os.read(process.stdout.fileno(), 1000)
        process.send_signal(number)
        process.wait(WAIT)
        equal((committed(t, group), members(t, group)), ({0: len(printed) / 100}, []), f"after {number.name} with a full pipe")
        finish(process)
    with open("/dev/full", "wb") as full:
        fails(start(t, "consume", *arguments, stdout=full), "standard output", "No space left")
    finish(start(t, "consume", *arguments, "-c", 5, "-X", "enable.auto.commit=false"))
    equal(printed + finish(start(t, "consume", *arguments, "-e")), data, "the output of all runs")
    equal(committed(t, group), {0: 5000}, "at the end")
    t.prove("runs ended by a count, SIGINT, SIGTERM and a full disk commit exactly what was read, and leave the group")


@on(WEIR)
@pytest.mark.seconds(2)
def test_a_closed_pipe_ends_quietly(t):
    topic = t.topic()
    for count in (1, 5000):
        produce(t, topic, numbered(count))
        group = t.name("g")
        process = start(t, "consume", "-t", topic, "-G", group, "--from-beginning")
        equal(os.read(process.stdout.fileno(), 100), numbered(1), "the first line")
        process.stdout.close()
        equal((process.wait(WAIT), process.stderr.read(), members(t, group)), (0, b"", []), "exit code, standard error and members")
        equal(committed(t, group), {0: 1}, "the offset")
    t.prove("both on an idle topic and in a backlog")


@on(WEIR, KAFKA_4, full=[WEIR, KAFKA_4])
@pytest.mark.seconds(12)
def test_a_blocked_member_stays_in_its_group_and_hands_over(t):
    topic, group = t.topic(partitions=2), t.name("g")
    for partition in range(2):
        produce(t, topic, numbered(3000, 3000 * partition), "-p", partition)
    arguments = ("-t", topic, "-G", group, "--from-beginning", *QUICK_GROUP)
    blocked = start(t, "consume", *arguments, "-X", "max.poll.interval.ms=6000")
    wait_blocked(blocked)
    member = members(t, group)[0].member_id
    time.sleep(7)  # longer than both timeouts
    with open(t.scratch / "second", "wb") as out:
        second = start(t, "consume", *arguments, stdout=out)
    wait_until(lambda: [len(each.assignment.topic_partitions) for each in members(t, group)] == [1, 1], "one partition each")
    check(member in [each.member_id for each in members(t, group)], "the blocked member was replaced")
    blocked.send_signal(signal.SIGINT)
    blocked.wait(WAIT)
    wait_until(lambda: committed(t, group) == {0: 3000, 1: 3000}, lambda: f"periodic commits: {committed(t, group)}")
    second.terminate()
    finish(second)
    finish(blocked)
    equal(sorted((t.scratch / "second").read_bytes().split()), numbered(6000).split(), "the output of the member that has a reader")
    t.prove("a member with a full pipe takes part in a rebalance, and hands over all that nobody has read")


@on(WEIR)
@pytest.mark.seconds(15)
def test_a_record_of_79_mib_is_not_copied(t):
    topic, value = t.topic(), random.Random(79).randbytes(79 * MIB).replace(b"\n", b"\xff")
    produce(t, topic, value, "--max-request-size", "80MiB", "--buffer-memory", "200MiB")
    for arguments in ((), ("--format", "json")):
        process, parts, peak = start(t, "consume", "-t", topic, "--from-beginning", *arguments), [b""], 0
        while not parts[-1].endswith(b"\n"):
            parts.append(process.stdout.read1(MIB))
            check(parts[-1], "the output ended early")
            peak = max(peak, rss_anon(process)) if len(parts) % 16 == 2 else peak
        process.terminate()
        finish(process)
        printed = b"".join(parts)
        check((base64.b64decode(json.loads(printed)["value_base64"]) if arguments else printed[:-1]) == value, "the value differs")
        check(peak <= 108 * MIB, f"RssAnon reached {peak / MIB:.1f} MiB")
        t.prove(f"{' '.join(arguments) or 'text'}: {peak / MIB:.0f} MiB at the default buffer.memory of 100 MiB")


@on(*ALL)
@pytest.mark.seconds(6)
def test_failures(t):
    topic, missing = t.topic(), t.name("missing")
    for arguments in ((), ("-G", t.name("g"))):
        fails(start(t, "consume", "-t", missing, *arguments), missing, "does not exist")
    check(missing not in t.admin.list_topics(timeout=WAIT).topics, "consume created the topic")
    fails(start(t, "consume", "-t", topic, "-p", 1), "no partition 1")
    fails(start(t, "produce", "-t", topic, "-p", 1), "no partition 1", stdin=b"x\n")
    fails(start(t, "produce", "-t", "not valid"), "not valid", stdin=b"x\n")
    fails(start(t, "consume", "-t", topic, "-o", 5), "offset 5 is out of range")
    fails(start(t, "consume", "-t", topic, "--buffer-memory", 1000), "buffer.memory")
    fails(start(t, "produce", "-t", topic, "-K:"), "line 2", "no key separator", "1 record was delivered", stdin=b"k:before\nbad\nk:never\n")
    fails(start(t, "produce", "-t", topic), "line 1", "max.request.size", stdin=b"x" * 3 * MIB)
    fails(start(t, "produce", "-t", t.topic(max_message_bytes=1000)), "line 1", "MESSAGE_TOO_LARGE", stdin=b"x" * 2000)
    with open("/dev/zero", "rb") as endless:
        fails(start(t, "produce", "-t", topic, stdin=endless), "line 1", "buffer.memory")
    produce(t, topic, b"x" * 3 * MIB + b"\nafter\n", "--max-request-size", "4MiB", "--sync")
    small = ("-t", topic, "--from-beginning", "-e", "--buffer-memory", "2MiB")
    equal(fails(start(t, "consume", *small), "offsets 1 to 1 need", "buffer.memory"), b"before\n", "what precedes a record that is too large")
    equal(fails(start(t, "consume", *small, "--skip-message-on-error"), "warning", "offsets 1 to 1", code=0), b"before\nafter\n", "skipping it")
    for arguments, part in ((("-G", "g", "-p", 0), "--partition"), (("-o", "soon"), "beginning"), (("--property", "print.kye=true"), "print.kye")):
        fails(start(t, "consume", "-t", topic, *arguments), part, code=2)
    t.prove("each failure is one line that names its cause, with a non-zero exit code")


@on(WEIR)
@pytest.mark.seconds(22)
def test_a_dead_broker_is_not_an_idle_topic(t):
    broker = brokers.Broker(WEIR, t.scratch / "mortal", {"num.partitions": 1})

    def command(*arguments):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen([t.weir, *arguments, "-b", broker.bootstrap, "-t", "t"], **pipes)

    try:
        finish(command("produce"), b"first\n")
        reader = command("consume", "--from-beginning", "--timeout-ms", "20000")
        equal(reader.stdout.readline(), b"first\n", "the record")
    finally:
        broker.kill()
    *warnings, reason = reader.communicate(timeout=WAIT)[1].decode().splitlines()
    equal(reader.returncode, 1, "the exit code")
    check("--timeout-ms" in reason and broker.bootstrap in reason, reason)
    check(any(broker.bootstrap in line for line in warnings), warnings)
    t.prove("consume warns with the broker's address, and exits with 1 at its timeout")


@on(WEIR)
@pytest.mark.seconds(7)
@pytest.mark.alone  # The command must exit within 20 s.
def test_produce_gives_up_soon_after_a_signal(t):
    broker = brokers.Broker(WEIR, t.scratch / "gone", {"num.partitions": 1})
    process = subprocess.Popen([t.weir, "produce", "-b", broker.bootstrap, "-t", "t", "--linger-ms", "60000"],
                               stdin=subprocess.PIPE, stderr=subprocess.PIPE)

    def send(data):
        process.stdin.write(data)
        process.stdin.flush()
        wait_until(lambda: fcntl.ioctl(process.stdin, termios.FIONREAD, b"\0" * 4) == b"\0" * 4, "the input to be read")

    try:
        send(b"lost\n")
        # More input is read only after the first record was sent.
        send(b"unfinished")
        broker.kill()
        process.send_signal(signal.SIGTERM)
        equal(process.wait(20), 1, "the exit code")
    finally:
        process.kill()
        broker.kill()
    said = process.stderr.read().decode()
    check("1 of 1 not acknowledged; 0 records were delivered" in said, said)
    t.prove("after SIGTERM, produce stops waiting for a dead broker and counts the records that it abandons")


@on(WEIR)
@pytest.mark.seconds(2)
def test_produce_sends_lines_as_they_come_and_flushes_at_ctrl_c(t):
    topic = t.topic()
    process = start(t, "produce", "-t", topic)
    process.stdin.write(b"typed\n")
    process.stdin.flush()
    equal(finish(start(t, "consume", "-t", topic, "--from-beginning", "-c", 1)), b"typed\n", "before the end of the input")
    process.send_signal(signal.SIGINT)
    process.wait(WAIT)
    finish(process)
    process = start(t, "produce", "-t", topic, "--linger-ms", 60_000)
    process.stdin.write(numbered(2) + b"unfinished")
    process.stdin.flush()
    wait_until(lambda: fcntl.ioctl(process.stdin, termios.FIONREAD, b"\0" * 4) == b"\0" * 4, "the input to be read")
    process.send_signal(signal.SIGINT)
    process.wait(WAIT)
    said = process.stderr.read().decode()
    check(process.returncode == 1 and "interrupted" in said, process.returncode, said)
    delivered = int(said.split("; ")[-1].split()[0])
    equal(consume(t, topic), b"typed\n" + numbered(delivered), said)
    t.prove("Ctrl-C succeeds if all input was delivered, and otherwise says how much was")
