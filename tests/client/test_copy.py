"""`weir topic copy`."""

import base64
import json
import random
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest
from confluent_kafka import Producer

from client.shared import ALL, WEIR, on
from client.test_admin_commands import HOUR_MS, Command, fill
from client.test_console import MIB, numbered, produce, rss_anon, start
from client.test_ranges_and_defaults import transaction
from weirtest import brokers
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir

MONTH_MS = 30 * 24 * HOUR_MS


def records(t, topic, *connection):
    """Without their topic and offset, by partition."""
    printed = t.run(t.weir, "consume", topic, "-e", "-J", *(connection or ("-b", t.bootstrap)))
    found = [{name: value for name, value in it.items() if name not in ("topic", "offset", "timestamp_type")} for it in map(json.loads, printed.splitlines())]
    return sorted(found, key=lambda it: it["partition"])


def own_configs(t, topic):
    return {name: it["value"] for name, it in Command(t, "config").json("describe", topic)[0]["configs"].items()}


def advice(stderr):
    return stderr.rsplit("in place of its own: ", 1)[1].split()


@on(*ALL)
def test_records_partitions_and_configs_are_kept(t):
    source, target, topic = t.topic(partitions=3, cleanup_policy="compact", retention_ms=1000), t.name("copy"), Command(t, "topic")
    old = int(time.time() * 1000) - MONTH_MS
    lines = [{"key": "a", "value": None, "timestamp": old}, {"key_base64": "/w==", "value": "", "timestamp": -1},
             {"key": "b", "value": "v", "timestamp": old - 5, "headers": [{"key": "h", "value": None}, {"key": "h", "value_base64": "/w=="}]}]
    for partition in (0, 2):
        produce(t, source, "\n".join(map(json.dumps, lines)).encode(), "-J", "-p", partition)
    result = topic.json("copy", source, target)
    equal([(it["records"], it["complete"]) for it in result], [(3, True), (0, True), (3, True)], "the counts")
    equal((records(t, target), own_configs(t, target), topic.stderr), (records(t, source), own_configs(t, source), ""), "the copy")
    topic.fails("to itself", "copy", source, source)
    topic.fails("does not exist", "copy", t.name("missing"), target)
    topic.rejects("name two topics", "copy", source)
    t.prove("old, null, binary and undated records arrive unchanged, under the source's configs")


@on(*ALL)
def test_the_timestamps_of_a_broker_are_kept_too(t):
    source, target = t.topic(message_timestamp_type="LogAppendTime"), t.name("copy")
    produce(t, source, numbered(3))
    Command(t, "topic")("copy", source, target)
    equal(records(t, target), records(t, source), "the records")
    wait_until(lambda: own_configs(t, target) == own_configs(t, source), "the source's configs")
    Command(t, "topic").fails("would replace the timestamps", "copy", source, target)
    t.prove("LogAppendTime is set only after the records")


@on(WEIR)
def test_an_open_transaction_stops_the_copy_until_it_has_ended(t):
    source, target, topic = t.topic(), t.name("copy"), Command(t, "topic")
    transaction(t, source, "aborted").abort_transaction(WAIT)
    produce(t, source, b"before\n")
    still_open = transaction(t, source, "committed later")
    produce(t, source, b"behind\n")
    check("Copied 1 record" in topic.fails("has stayed open", "copy", source, target, "--timeout", 3000), "the count")
    still_open.commit_transaction(WAIT)
    topic("copy", source, target, *advice(topic.stderr))
    equal([it["value"] for it in records(t, target)], ["before", "committed later", "behind"], "the copy")
    t.prove("the copy has no aborted record, and omits none behind an open transaction")


@on(*ALL)
def test_a_range_has_exactly_its_records_although_timestamps_are_out_of_order(t):
    source, target, now = t.topic(), t.name("copy"), int(time.time() * 1000)
    ages = [5, 2, 0, 6, 2, 3]
    produce(t, source, "".join(json.dumps({"value": str(n), "timestamp": now - age * HOUR_MS}) + "\n" for n, age in enumerate(ages)).encode(), "-J")
    Command(t, "topic")("copy", source, target, "--since", now - 3 * HOUR_MS, "--until", "1h")
    equal([it["value"] for it in records(t, target)], ["1", "4", "5"], "the copy")
    t.prove("records are selected by their own timestamps")


@on(*ALL)
def test_a_target_that_would_lose_or_move_records_is_refused(t):
    source, topic = t.topic(partitions=2), Command(t, "topic")
    fill(t, source, 2, 4)
    for reason, partitions, config in (("retention.ms is", 2, {"retention_ms": HOUR_MS}), ("retention.bytes is", 2, {"retention_bytes": 10}),
                                       ("1 of the source's 2", 1, {})):
        target = t.topic(partitions=partitions, **config)
        topic.fails(reason, "copy", source, target)
        equal(records(t, target), [], f"the records of the target that {reason}")
    target = t.topic(partitions=2, cleanup_policy="compact")
    process = start(t, "topic", "copy", source, target)
    warning, reason = process.communicate(timeout=WAIT)[1].decode().splitlines()
    check(process.returncode == 1 and "is compacted, unlike the source" in warning and "has no key" in reason, warning, reason)
    equal(records(t, target), [], "the records of the compacted target")
    topic("copy", source, target := t.topic(partitions=2, retention_ms=HOUR_MS), "--since", "59m")
    equal(len(records(t, target)), 2, "the records that are young enough")
    t.prove("each such target is refused before its first record")


@on(WEIR)
def test_a_copy_that_outgrows_the_size_limit_of_its_source_fails(t):
    source, topic, lacking = t.topic(partitions=2, retention_bytes=100_000), Command(t, "topic"), t.name("copy")
    produce(t, source, (b"x" * 999 + b"\n") * 200, "-p", 0, "-X", "compression.type=zstd")
    plain = ("--target-command-property", "compression.type=none")
    topic("copy", source, target := t.name("copy"))
    wait_until(lambda: own_configs(t, target) == own_configs(t, source), "the source's limit")
    topic.fails("so the target has no size limit", "copy", source, lacking, *plain)
    equal((len(records(t, lacking)), own_configs(t, lacking)), (200, {}), "the larger copy")
    topic.fails("oldest records may be deleted", "copy", source, t.topic(partitions=2, retention_bytes=100_000), *plain)
    topic.fails("lacks partition 1", "copy", source, target, "--resume", "0:5")
    t.prove("retention.bytes is set only on a copy that fits")


@on(WEIR)
def test_a_refused_record_is_named_and_nothing_is_copied_twice(t):
    source, target, topic = t.topic(), t.topic(max_message_bytes=20_000), Command(t, "topic")
    produce(t, source, numbered(500) + base64.b64encode(random.Random(t.seed).randbytes(30_000)) + b"\n" + numbered(500))
    check("Copied 500 records" in topic.fails("offset 500 of partition 0", "copy", source, target), "the count")
    resume = advice(topic.stderr)
    Command(t, "config")("alter", target, "--delete-config", "max.message.bytes")
    topic("copy", source, target, *resume)
    equal(records(t, target), records(t, source), "the copy")
    topic.fails("but its log starts at", "copy", source, target, "--resume", "0:1002")
    t.prove("the printed options continue the copy exactly")


@on(WEIR)
@pytest.mark.seconds(20)
def test_an_interrupted_copy_stays_within_its_memory_and_continues(t):
    source, target, count = t.topic(partitions=2), t.name("copy"), 1500
    producer = Producer({"bootstrap.servers": t.bootstrap, "compression.type": "zstd"})
    for number in range(count):
        producer.produce(source, b"%d " % number + bytes(100_000), partition=number % 2)
    equal(producer.flush(WAIT), 0, "unsent records")
    arguments, peak = ["copy", source, target, "--buffer-memory", "4MiB"], 0
    process = subprocess.Popen([t.weir, "topic", "-b", t.bootstrap, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    directory = next(t.scratch.glob(f"**/{source}-0")).parent

    def has_begun():
        nonlocal peak
        peak = max(peak, rss_anon(process))
        return sum(len(it.read_bytes().rstrip(b"\0")) for it in Path(directory).glob(f"{target}-*/*.log")) > 200_000
    wait_until(has_begun, "a third of the copy", pause=0.01)
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=WAIT)
    check(process.returncode == 1 and "interrupted" in err and "incomplete" in out and peak < (4 + 10) * MIB, process.returncode, err, peak)
    rest = Command(t, "topic").json(*arguments, *advice(err))
    equal(int(re.search(r"Copied (\d+)", out)[1]) + sum(it["records"] for it in rest), count, "the records of both runs")
    for partition in range(2):
        printed = Command(t, "consume")(target, "-p", partition, "-e").splitlines()
        equal([int(it.split()[0]) for it in printed], list(range(partition, count, 2)), "the records")
    t.prove(f"150 MB were copied with a peak of {peak / MIB:.1f} MiB")


@pytest.mark.seconds(5)
def test_each_cluster_has_its_own_credentials_and_defaults(test):
    def secured(user, **properties):
        login = f'org.apache.kafka.common.security.plain.PlainLoginModule required username="{user}" password="of-{user}"'
        server = Weir(test, user, overrides={"listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT", "sasl.enabled.mechanisms": "PLAIN",
                             "listener.name.plaintext.plain.sasl.jaas.config": f'{login} user_{user}="of-{user}";', **properties}, wait=False)
        wait_until(lambda: " started cluster=" in server.log.read_text(), "the broker's startup")
        (file := test.scratch / f"{user}.properties").write_text(
            f"bootstrap.servers={server.bootstrap}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login};\n")
        return file

    test.weir = str(brokers.BINARY)
    old, new = secured("old", **{"log.retention.ms": -1}), secured("new", **{"log.retention.ms": HOUR_MS, "log.message.timestamp.type": "LogAppendTime"})
    test.run(test.weir, "produce", "orders", "-J", "--command-config", old, stdin='{"value":"v","timestamp":5}')
    test.run(test.weir, "topic", "copy", "orders", "orders", "--target-command-config", new, env={"WEIR_COMMAND_CONFIG": str(old)})
    equal(records(test, "orders", "--command-config", new), records(test, "orders", "--command-config", old), "the copy")
    configs = json.loads(test.run(test.weir, "config", "describe", "orders", "--format", "json", "--command-config", new))[0]["configs"]
    equal({name: it["value"] for name, it in configs.items()}, {"retention.ms": "-1", "message.timestamp.type": "CreateTime"}, "the target's own configs")

    # The source's password is not sent to the target, which needs none.
    test.run(test.weir, "topic", "copy", "orders", "orders", "--target-bootstrap-server", Weir(test, name="open").bootstrap, env={"WEIR_COMMAND_CONFIG": str(old)})
    test.prove("each cluster gets only its own password, and the source's retention outranks the target's default")
