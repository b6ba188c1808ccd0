"""`weir topic`, `weir group` and `weir config`, checked with librdkafka and compared with Kafka's own tools."""

import contextlib
import json
import os
import random
import socket
import ssl
import subprocess
import threading
import time

import pytest

from client.shared import ALL, KAFKA_4, TOOLS, WEIR, on
from weirtest import kit
from weirtest.kit import check, equal, wait_until

HOUR_MS = 3_600_000


class Command:
    """Runs one of the commands. A call expects success and returns standard output."""

    def __init__(self, t, name, bootstrap=True):
        self.prefix = [t.weir, name, *(["-b", t.bootstrap] if bootstrap else [])]
        self.stderr = ""

    def run(self, *args, stdout=subprocess.PIPE):
        done = subprocess.run([*self.prefix, *map(str, args)], stdin=subprocess.DEVNULL, stdout=stdout, stderr=subprocess.PIPE,
                              text=True, timeout=kit.WAIT, check=False)
        self.stderr = done.stderr
        return done

    def __call__(self, *args):
        done = self.run(*args)
        check(done.returncode == 0, args, "exited with", done.returncode, done.stderr)
        return done.stdout

    def json(self, *args):
        return json.loads(self(*args, "--format", "json"))

    def rows(self, *args):
        header, *rows = map(str.split, self(*args).splitlines())
        return [dict(zip(header, row, strict=True)) for row in rows]

    def fails(self, text, *args):
        """Expects exit code 1 and a one-line error."""
        done = self.run(*args)
        check(done.returncode == 1 and text in done.stderr and done.stderr.count("\n") == 1, args, done.returncode, done.stderr)
        return done.stdout

    def rejects(self, text, *args):
        """Expects wrong arguments."""
        done = self.run(*args)
        check(done.returncode == 2 and text in done.stderr and not done.stdout, args, done.returncode, done.stderr)


def fill(t, topic, partitions, count):
    """Appends `count` records to each partition, an hour apart and the last half an hour ago. Returns their timestamps."""
    from confluent_kafka import Producer
    times = [int(time.time() * 1000) - HOUR_MS // 2 - HOUR_MS * age for age in reversed(range(count))]
    producer, errors = Producer({"bootstrap.servers": t.bootstrap}), []
    for partition in range(partitions):
        for ms in times:
            producer.produce(topic, b"x", partition=partition, timestamp=ms, on_delivery=lambda error, _: errors.append(error))
    producer.flush(kit.WAIT)
    equal(errors, [None] * partitions * count, "deliveries")
    return times


def committed(t, group):
    from confluent_kafka import ConsumerGroupTopicPartitions
    found = t.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result(kit.WAIT)
    return {(entry.topic, entry.partition): entry.offset for entry in found.topic_partitions}


@contextlib.contextmanager
def member(t, group, topic, partitions, **config):
    """A librdkafka member that owns all partitions and commits nothing."""
    from confluent_kafka import Consumer
    consumer = Consumer({"bootstrap.servers": t.bootstrap, "group.id": group, "enable.auto.commit": False, **config})
    try:
        consumer.subscribe([topic])
        wait_until(lambda: consumer.poll(0.05) is None and len(consumer.assignment()) == partitions, "an assignment")
        yield consumer
    finally:
        consumer.close()


@on(*ALL)
@pytest.mark.seconds(5)
def test_topic_command(t):
    topic, prefix = Command(t, "topic"), t.name("cli")
    dotted, dashed, absent = f"{prefix}.a", f"{prefix}-a", f"{prefix}-absent"
    equal(topic("--create", "--topic", dotted, "--partitions", 3, "--config", "cleanup.policy=compact,delete"),
          f"Created topic {dotted}.\n", "output")
    equal(len(t.admin.list_topics(dotted, timeout=kit.WAIT).topics[dotted].partitions), 3, "partitions")
    topic.fails("TOPIC_ALREADY_EXISTS", "--create", "-t", dotted)
    equal(topic.json("--create", "-t", dotted, "--if-not-exists"), [{"topic": dotted, "created": False}], "second creation")
    [described] = topic.json("--describe", "-t", dotted)
    broker = described["partitions"][0]["leader"]
    equal((described["partition_count"], described["replication_factor"], described["configs"]["cleanup.policy"]),
          (3, 1, "compact,delete"), "description")
    topic("--create", "-t", dashed, "--replica-assignment", f"{broker},{broker}")
    topic("--alter", "-t", dashed, "--partitions", 3, "--replica-assignment", f"{broker},{broker},{broker}")
    topic("--alter", "-t", f"{prefix}.*", "--partitions", 4)
    equal([entry["partition_count"] for entry in topic.json("--describe", "-t", f"{dotted},{dashed}")], [4, 4], "partitions")
    equal(topic("--list", "-t", f"{prefix}-.*,{prefix}[.]a").split(), [dashed, dotted], "names")
    check({dashed, dotted} <= set(topic("--list").split()), "the list lacks the topics")

    def filtered(flag):
        return [(entry["topic"], len(entry["partitions"])) for entry in topic.json("--describe", "-t", f"{prefix}.*", flag)]
    equal(filtered("--topics-with-overrides"), [(dotted, 0)], "topics with overrides")
    equal(filtered("--at-min-isr-partitions"), [(dashed, 4), (dotted, 4)], "partitions at the minimum")
    for flag in ("--under-replicated-partitions", "--unavailable-partitions", "--under-min-isr-partitions"):
        equal(filtered(flag), [], flag)

    topic.fails("INVALID_PARTITIONS", "--alter", "-t", dotted, "--partitions", 2)
    topic.fails("INVALID_TOPIC_EXCEPTION", "--create", "-t", "no spaces")
    topic.fails("INVALID_REPLICATION_FACTOR", "--create", "-t", absent, "--replication-factor", 3)
    topic.fails("retention.mss", "--create", "-t", absent, "--config", "retention.mss=1")
    for action in (["--describe"], ["--delete"], ["--alter", "--partitions", 9]):
        topic.fails("does not exist", *action, "-t", absent)
        topic.fails("no topic matches", *action, "-t", f"{absent}.*")
        equal(topic(*action, "-t", absent, "--if-exists"), "", "output")
    equal(topic("--list", "-t", absent), "", "a topic that was only asked about")

    topic("--delete", "-t", dotted)
    equal(topic("--list", "-t", f"{prefix}.*").split(), [dashed], "topics after deleting a name with a dot")
    equal(topic.fails("nothing was deleted", "--delete", "-t", f"{absent},{dashed}"), "", "output")
    equal(topic("--delete", "-t", f"{absent},{dashed}", "--if-exists"), f"Deleted topic {dashed}.\n", "output")
    t.prove("create, list, describe with filters, alter and delete; a name is not a pattern")


@on(*ALL)
@pytest.mark.seconds(4)
def test_config_command(t):
    config, name = Command(t, "config"), t.topic("cli", segment_ms=86400000)

    def own(*entity):
        [described] = config.json("--describe", *entity)
        return {key: entry["value"] for key, entry in described["configs"].items()}
    file = t.scratch / "add.properties"
    file.write_text("# a comment\nmax.message.bytes = 4711\n")
    output = config("--alter", "--entity-type", "topics", "--entity-name", name, "--add-config-file", file,
                    "--add-config", "cleanup.policy=[compact,delete],retention.ms=-1")
    equal(output, f"Completed updating config for topic {name}.\n", "output")
    expected = {"cleanup.policy": "compact,delete", "retention.ms": "-1", "max.message.bytes": "4711", "segment.ms": "86400000"}
    wait_until(lambda: own("-t", name) == expected, lambda: own("-t", name))

    config.fails("INVALID_CONFIG", "--alter", "-t", name, "--add-config", "retention.ms=5,segment.ms=never")
    config.fails("is not set", "--alter", "-t", name, "--add-config", "retention.ms=5", "--delete-config", "segment.mss")
    config.fails("UNKNOWN_TOPIC_OR_PARTITION", "--describe", "-t", name + "-absent")
    config.fails("UNKNOWN_TOPIC_OR_PARTITION", "--alter", "-t", name + "-absent", "--add-config", "retention.ms=5")
    config.fails("the active brokers are", "--describe", "--broker", 4711)
    config("--alter", "-t", name, "--delete-config", "segment.ms,cleanup.policy")
    wait_until(lambda: own("-t", name) == {"retention.ms": "-1", "max.message.bytes": "4711"}, lambda: own("-t", name))
    equal(own("-t", name, "--all")["cleanup.policy"], "delete", "a default")

    # No other case depends on this config.
    key = "log.cleaner.delete.retention.ms"
    *brokers, defaults = config.json("--describe", "--entity-type", "brokers")
    equal(defaults["entity_name"], None, "the last entity")
    for entity in (["--broker", brokers[0]["entity_name"]], ["--entity-type", "brokers", "--entity-default"]):
        config("--alter", *entity, "--add-config", f"{key}=86400001")
        wait_until(lambda entity=entity: own(*entity).get(key) == "86400001", "the new value")
        config("--alter", *entity, "--delete-config", key)
        wait_until(lambda entity=entity: key not in own(*entity), "the default")
    t.prove("topics, a broker and the broker defaults; a rejected change alters nothing")


@on(WEIR)
def test_a_misspelled_broker_config_gets_a_suggestion(t):
    config = Command(t, "config")
    config("alter", "--broker-defaults", "--add-config", "memory.budget=1GiB")
    check("did you mean memory.budget.bytes?" in config.stderr, config.stderr)
    config("alter", "--broker-defaults", "--delete-config", "memory.budget")
    equal(config.stderr, "", "the warnings of the advised command")
    t.prove("the warning names the config that was meant, and its advice removes the other")


@on(WEIR, KAFKA_4)
def test_config_command_on_a_group(t):
    config, name, key = Command(t, "config"), t.name("cli"), "consumer.session.timeout.ms"

    def own():
        [described] = config.json("--describe", "--entity-type", "groups", "--entity-name", name)
        return {key: (entry["value"], entry["source"]) for key, entry in described["configs"].items()}
    equal(config("--alter", "--group", name, "--add-config", f"{key}=50000"), f"Completed updating config for group {name}.\n", "output")
    wait_until(lambda: own() == {key: ("50000", "DYNAMIC_GROUP_CONFIG")}, own)
    config("--alter", "--group", name, "--delete-config", key)
    wait_until(lambda: own() == {}, own)
    t.prove("a group's config is set, described and deleted")


@on(*ALL)
@pytest.mark.seconds(6)
def test_group_command_resets_offsets(t):
    command, group, topic = Command(t, "group"), t.name("cli"), t.topic("cli", 2, retention_ms=-1)
    times = fill(t, topic, 2, 10)
    reset = ("--reset-offsets", "--group", group)

    def offsets():
        return [offset for _, offset in sorted(committed(t, group).items())]
    rows = command.rows(*reset, "--topic", topic, "--to-offset", 3)
    equal([row["NEW-OFFSET"] for row in rows], ["3", "3"], "the plan")
    check("--execute" in command.stderr and "did not exist" in command.stderr, command.stderr)
    command.fails("does not exist", "--describe", "--group", group)
    command.fails("does not exist", *reset, "--all-topics", "--to-earliest", "--execute")
    command.fails("no offset to shift", *reset, "-t", topic, "--shift-by", 1, "--execute")

    fifth = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(times[5] // 1000))
    for args, expected in [
        (["-t", f"{topic}:0", "--to-offset", 3], [3]),
        (["-t", topic, "--to-current"], [3, 10]),
        (["--all-topics", "--shift-by", -2], [1, 8]),
        (["--all-topics", "--shift-by", -5], [0, 3]),
        (["--all-topics", "--shift-by", 2**63 - 1], [10, 10]),
        (["-t", topic, "--to-earliest"], [0, 0]),
        (["-t", f"{topic}:1", "--to-latest"], [0, 10]),
        (["-t", topic, "--to-datetime", fifth + ".000"], [5, 5]),
        (["-t", topic, "--to-datetime", fifth + "+02:00"], [3, 3]),
        (["-t", topic, "--to-datetime", "2999-01-01T00:00:00Z"], [10, 10]),
        (["-t", topic, "--by-duration", "PT2H"], [8, 8]),
        (["-t", topic, "--by-duration", "P1D"], [0, 0]),
        (["-t", topic, "--to-offset", 99], [10, 10]),
    ]:
        command(*reset, *args, "--execute")
        equal(offsets(), expected, args)
    check("offset 99 is outside" in command.stderr, command.stderr)

    file = t.scratch / "plan.csv"
    file.write_text(command(*reset, "-t", topic, "--to-offset", 4, "--export", "--dry-run"))
    equal((file.read_text(), offsets()), (f"{topic},0,4\n{topic},1,4\n", [10, 10]), "an exported dry run")
    [result] = command.json(*reset, "--from-file", file, "--execute")
    equal(result["offsets"][1], {"topic": topic, "partition": 1, "new_offset": 4, "previous_offset": 10}, "JSON")
    other = t.name('with "quotes", and commas')
    file.write_text(command(*reset, "-G", other, "-t", topic, "--to-offset", 6, "--export"))
    command(*reset, "-G", other, "--from-file", file, "--execute")
    equal((offsets(), committed(t, other)), ([6, 6], {(topic, 0): 6, (topic, 1): 6}), "a plan for two groups")

    with file.open("w") as sparse:
        sparse.truncate(65 << 20)
    command.fails("larger than 64 MiB", *reset, "--from-file", file, "--execute")
    for content, error in [(f"{topic},0,1\n{topic},one,1\n", "line 2"), (f"{topic},0,1\n{topic},0,2\n", "second offset"),
                           (f"{topic},0,1\n{topic},2,1\n", "partition count is 2"), ("", "no offsets"),
                           (f"someone-else,{topic},0,1\n", "no offsets for group")]:
        file.write_text(content)
        command.fails(error, *reset, "--from-file", file, "--execute")
    command.fails("has no partition 2", *reset, "-t", f"{topic}:0,2", "--to-earliest", "--execute")
    command.fails("does not exist", *reset, "-t", topic, "-t", topic + "-absent", "--to-earliest", "--execute")
    equal(offsets(), [6, 6], "offsets after the mistakes")
    t.prove("every mode, checked with librdkafka; a dry run and a mistake change nothing")


def live_group(t, group_type, **config):
    command, group, topic, former = Command(t, "group"), t.name("cli"), t.topic("cli", 2, retention_ms=-1), t.topic("cli")
    fill(t, topic, 2, 10)
    command("--reset-offsets", "-G", group, "-t", f"{topic}:0", "-t", former, "--to-offset", 4, "--execute")
    with member(t, group, topic, 2, **{"client.id": "billing", "auto.offset.reset": "latest", **config}) as consumer:
        consumer.pause(consumer.assignment())
        wait_until(lambda: consumer.poll(0) or command.rows("--describe", "-G", group, "--state")[0]["STATE"] == "Stable", "a stable group")
        rows = {(row["TOPIC"], row["PARTITION"]): row for row in command.rows("--describe", "--group", group)}
        columns = ("CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "CLIENT-ID")
        equal({key: [row[column] for column in columns] for key, row in rows.items()},
              {(topic, "0"): ["4", "10", "6", "billing"], (topic, "1"): ["-", "10", "-", "billing"], (former, "0"): ["0", "0", "0", "-"]}, "lag")
        [row] = command.rows("--describe", "-G", group, "--members", "--verbose")
        equal((row["CONSUMER-ID"], row["#PARTITIONS"], row["ASSIGNMENT"]), (consumer.memberid(), "2", f"{topic}:0,1"), "the member")
        [described] = command.json("--describe", "-G", group)
        equal((described["type"], described["lag"], described["members"][0]["assignment"]), (group_type, 6, {topic: [0, 1]}), "JSON")
        check({"group": group, "type": group_type, "state": "Stable"} in command.json("--list", "--state", "stable", "--type", group_type), "unlisted")
        check(group not in command("--list", "--state", "empty,dead").split(), "listed as empty")
        check(group in [entry["group"] for entry in command.json("--describe", "--all-groups", "--state")], "not among all groups")

        for mode in ("--dry-run", "--execute"):
            command.fails("is active", "--reset-offsets", "-G", group, "-t", topic, "--to-earliest", mode)
        command.fails("NON_EMPTY_GROUP", "--delete", "-G", group)
        command.fails("GROUP_SUBSCRIBED_TO_TOPIC", "--delete-offsets", "-G", group, "-t", topic)
        command("--delete-offsets", "-G", group, "-t", former)
        equal(committed(t, group), {(topic, 0): 4}, "offsets")
    wait_until(lambda: command.json("--describe", "-G", group)[0]["state"] == "Empty", "an empty group")
    command("--reset-offsets", "-G", group, "--all-topics", "--to-earliest", "--execute")
    equal(committed(t, group), {(topic, 0): 0}, "offsets")
    equal(command.fails("does not exist", "--delete", "-G", group, "-G", "absent-" + group), f"Deleted group {group}.\n", "output")
    command.fails("does not exist", "--describe", "-G", group)
    t.prove(f"lag, members and state of a {group_type} group of librdkafka; it is protected while it is active")


@on(*ALL)
@pytest.mark.seconds(8)
def test_group_command_with_a_classic_member(t):
    live_group(t, "classic")


@on(WEIR, KAFKA_4)
@pytest.mark.seconds(6)
def test_group_command_with_a_kip_848_member(t):
    live_group(t, "consumer", **{"group.protocol": "consumer"})


@on(KAFKA_4)
@pytest.mark.seconds(10)
def test_admin_commands_print_what_kafkas_tools_print(t):
    group, topic = t.name("cli"), t.topic("a-name-long-enough-to-be-quoted", 2, retention_ms=-1)
    fill(t, topic, 2, 5)

    def both(name, tool, *args):
        return Command(t, name)(*args), t.tool(TOOLS, tool, "--bootstrap-server", t.bootstrap, *args)
    ours, theirs = both("topic", "TopicCommand", "--describe", "--topic", topic)
    ours, theirs = ([line.split("\t") for line in text.splitlines()] for text in (ours, theirs))
    equal(ours[0][:4], theirs[0][:4], "the topic")
    equal(sorted(ours[0][4].split()[1].split(",")), sorted(theirs[0][4].split()[1].split(",")), "its configs")
    equal([fields[:6] for fields in ours[1:]], [fields[:6] for fields in theirs[1:]], "its partitions")
    equal(*both("config", ["kafka.admin.ConfigCommand", "ConfigCommand"], "--describe", "--topic", topic), "configs")

    tool, file = "consumer.group.ConsumerGroupCommand", t.scratch / "plan.csv"
    file.write_text(t.tool(TOOLS, tool, "--bootstrap-server", t.bootstrap, "--reset-offsets", "--group", group, "--topic", topic,
                           "--to-offset", 2, "--dry-run", "--export"))
    Command(t, "group")("--reset-offsets", "--group", group, "--from-file", file, "--execute")
    ours, theirs = ([line.split() for line in text.splitlines() if line.startswith(("GROUP", group))]
                    for text in both("group", tool, "--describe", "--group", group))
    equal((sorted(ours), len(ours)), (sorted(theirs), 3), "lag")
    t.prove("the same descriptions of a topic, its configs and a group; Kafka's CSV is accepted")


@on(WEIR)
@pytest.mark.seconds(3)
def test_admin_commands_reject_wrong_arguments(t):
    topic, group, config = (Command(t, name) for name in ("topic", "group", "config"))
    reset, alter = ("--reset-offsets", "-G", "g"), ("--alter", "-t", "t")
    for command, text, *args in [
        (topic, "--list", "-t", "t"),
        (topic, "cannot be used", "--list", "--delete", "-t", "t"),
        (topic, "--topic", "--delete"),
        (topic, "--topic", "--delete", "-t", ""),
        (topic, "--partitions", "--create", "-t", "t", "--partitions", 0),
        (topic, "--partitions", *alter),
        (topic, "weir config", *alter, "--config", "retention.ms=1"),
        (topic, "weir config", *alter, "--delete-config", "retention.ms"),
        (topic, "NAME=VALUE", "--create", "-t", "t", "--config", "retention.ms"),
        (topic, "lists 1", "--create", "-t", "t", "--partitions", 2, "--replica-assignment", 1),
        (topic, "regular expression", "--delete", "-t", "*"),
        (topic, "cannot be used", "--delete", "-t", "t", "--unavailable-partitions"),
        (topic, "NAME=VALUE", "--list", "-X", "client.id"),
        (group, "--group", "--describe"),
        (group, "--group", "--delete"),
        (group, "cannot be used", "--delete", "-G", "g", "-t", "t"),
        (group, "cannot be used", "--delete", "-G", "g", "--dry-run"),
        (group, "cannot be used", "--delete-offsets", "-G", "g", "-t", "t", "--dry-run"),
        (group, "cannot be used", "--delete", "-G", "g", "--to-earliest"),
        (group, "cannot be used", "--delete", "--all-groups", "--state", "empty"),
        (group, "cannot be used", "--delete", "--all-groups", "-G", "g"),
        (group, "cannot be used", "--list", "--members"),
        (group, "--topic", "--delete-offsets", "-G", "g"),
        (group, "Stable", "--list", "--state", "stabel"),
        (group, "only with --list", "--describe", "-G", "g", "--state", "stable"),
        (group, "--to-earliest", *reset, "-t", "t"),
        (group, "--all-topics", *reset, "--to-earliest"),
        (group, "cannot be used", *reset, "-t", "t", "--to-earliest", "--to-latest"),
        (group, "cannot be used", *reset, "-t", "t", "--to-earliest", "--dry-run", "--execute"),
        (group, "CSV", *reset, "-t", "t", "--to-earliest", "--export", "--format", "json"),
        (group, "orders:0,1", *reset, "-t", "t:", "--to-earliest"),
        (group, "--to-offset", *reset, "-t", "t", "--to-offset", -1),
        (group, "1970", *reset, "-t", "t", "--to-datetime", "yesterday"),
        (group, "1970", *reset, "-t", "t", "--to-datetime", "2025-01-31T08:00[Europe/Paris]"),
        (group, "PT1H30M", *reset, "-t", "t", "--by-duration", "P1M"),
        (config, "--entity-type", "--describe"),
        (config, "--add-config", *alter),
        (config, "--entity-name", "--alter", "--entity-type", "topics", "--add-config", "a=b"),
        (config, "cannot be used", "--describe", "-t", "t", "--add-config", "a=b"),
        (config, "square brackets", *alter, "--add-config", "cleanup.policy=compact,delete"),
        (config, "square brackets", *alter, "--add-config", "cleanup.policy=compact,delete,retention.ms=1"),
        (config, "both added and deleted", *alter, "--add-config", "a=b", "--delete-config", "a"),
        (config, "broker's id", "--describe", "--entity-type", "brokers", "--entity-name", "one"),
        (config, "brokers", "--describe", "--entity-type", "topics", "--entity-default"),
        (config, "topics, brokers", "--describe", "--entity-type", "users"),
    ]:
        command.rejects(text, *args)

    seed = t.seed
    rng, file, absent = random.Random(seed), t.scratch / "mutated", t.name("absent")

    def mutated(text):
        at = rng.randrange(len(text))
        return text[:at] + "".join(rng.choices(',:=[]"\\-9 \né€', k=rng.randrange(4))) + text[at + rng.randrange(3):]
    for _ in range(12):
        file.write_text(mutated(f'"g",{absent},0,5\n'))
        for command, *args in [(config, "--alter", "-t", absent, "--add-config=" + mutated("a=1,b=[x,y]")),
                               (group, *reset, "--topic=" + mutated(absent + ":0,1"), "--by-duration=" + mutated("P1DT2H")),
                               (group, *reset, "-t", absent, "--to-datetime=" + mutated("2025-01-31T08:00:00.000Z")),
                               (group, *reset, "--from-file", file)]:
            check(command.run(*args).returncode in (1, 2), f"WEIR_SEED={seed}", args, command.stderr)
    t.prove(f"exit code 2 with a hint; no panic on mutated values (seed {seed})")


@contextlib.contextmanager
def listener(serve):
    """A port on which `serve` handles one connection."""
    def accept():
        with contextlib.suppress(OSError), server.accept()[0] as connection:
            serve(connection)
    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=accept, daemon=True).start()
        yield f"127.0.0.1:{server.getsockname()[1]}"


@on(WEIR)
@pytest.mark.seconds(2)
def test_admin_commands_name_the_cause_of_a_failed_connection(t):
    def http(connection):
        connection.recv(4096)
        connection.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")

    def tls(connection):
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).wrap_socket(connection, server_side=True)

    def silent(connection):
        while connection.recv(4096):
            pass
    topic = Command(t, "topic", bootstrap=False)
    for serve, text, *args in [(http, "HTTP"), (tls, "TLS"), (silent, "no response", "-X", "socket.connection.setup.timeout.ms=200")]:
        with listener(serve) as address:
            topic.fails(text, "-b", address, "--list", *args)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for name, *args in [("topic", "--list"), ("group", "--list"), ("config", "--describe", "-t", "t")]:
            Command(t, name, bootstrap=False).fails("refused", "-b", f"127.0.0.1:{closed.getsockname()[1]}", *args)
    topic.fails("not host:port", "-b", "127.0.0.1:port", "--list")

    file = t.scratch / "client.properties"
    with_file = ("--list", "--command-config", file)
    topic.fails("No such file", *with_file)
    file.write_text(f"bootstrap.servers={t.bootstrap}\nrequest.timeout.ms=soon\nsecurity.protocol=PLAINTEXT\nlinger.ms=5\n")
    topic.fails("request.timeout.ms", *with_file)
    topic(*with_file, "-X", "request.timeout.ms=60000")
    equal(topic.stderr, 'weir: warning: ignoring unknown property "linger.ms"\n', "the warning")
    for content, text in [(b"security.protocol=SASL_SSL", "SASL"), (b"\xef\xbb\xbfsecurity.protocol=SSL", "TLS"),
                          ("security.protocol=SSL".encode("utf-16"), "TLS"), ("security.protocol=SSL".encode("utf-16-le"), "plain text"),
                          (b"ssl.key.password=hunter2", "TLS"),
                          (b"sasl.jaas.config=x \\\n password=hunter2", "SASL"), (b"#" * (2 << 20), "larger than 1 MiB")]:
        file.write_bytes(content)
        topic.fails(text, *with_file, "-b", t.bootstrap)
        check("hunter2" not in topic.stderr, topic.stderr)
    t.prove("HTTP, TLS, silence and a closed port; a security property is never ignored")


@on(WEIR)
@pytest.mark.seconds(2)
def test_admin_commands_write_safely(t):
    command, topic = Command(t, "group"), t.topic("cli")
    group = t.name("a\x1b[2J\x9b\x07\u202e\nweir: \U0001f600")
    outputs = [command("--reset-offsets", "-G", group, "-t", topic, "--to-earliest", "--execute"), command.stderr]
    for args in (["--list"], ["--list", "--state"], ["--describe", "-G", group], ["--describe", "-G", group, "--format", "json"]):
        outputs += [command(*args), command.stderr]
    equal(command.json("--describe", "-G", group)[0]["group"], group, "the id in JSON")
    outputs.append(command("--delete", "-G", group))
    command.fails("does not exist", "--describe", "-G", group)
    for output in [*outputs, command.stderr]:
        check(not set(output) & set("\x1b\x9b\x07\u202e") and "\nweir: \U0001f600" not in output, repr(output))

    topics = Command(t, "topic")
    topics.fails("no topic matches", "--alter", "-t", "__consumer_offs.*", "--partitions", 1)
    equal([topics("--list", "-t", "__consumer_offs.*", *flag) for flag in ([], ["--exclude-internal"])], ["__consumer_offsets\n", ""], "names")
    reader, writer = os.pipe()
    os.close(reader)
    done = topics.run("--describe", "-t", topic, stdout=writer)
    os.close(writer)
    equal((done.returncode, done.stderr), (0, ""), "a closed pipe")
    with open("/dev/full", "w") as full:
        done = topics.run("--list", stdout=full)
    check(done.returncode == 1 and "cannot write" in done.stderr, done)
    t.prove("no terminal controls; a closed pipe is quiet and a full disk is an error")


@on(WEIR)
@pytest.mark.seconds(1)
@pytest.mark.usefixtures("programs")
@pytest.mark.slow
def test_admin_example(t):
    output = t.run(t.program("admin"), t.bootstrap)
    equal(output.count("lags by 0"), 3, "lines about lag")
    t.prove("client/examples/admin.rs runs to its end")
