"""Offsets and sizes, `weir records`, `weir leaders`, `weir reassign` and `weir transaction`, compared with Kafka's own tools."""

import json
import os
import pty
import re
import socket
import subprocess
from datetime import UTC, datetime

import pytest

from client.shared import ALL, KAFKA_4, TOOLS, WEIR, on
from client.test_admin_commands import Command, fill
from weirtest import brokers, frames, wire
from weirtest.cluster import JVM, Cluster
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir

REASSIGN = "reassign.ReassignPartitionsCommand"
TRANSACTIONAL = 0x10


def logs(t, topic):
    [described] = Command(t, "topic").json("describe", topic)
    return [(it["log_start_offset"], it["log_end_offset"]) for it in described["partitions"]]


def on_a_terminal(t, response, *arguments):
    ours, theirs = pty.openpty()
    os.write(ours, response)
    return subprocess.run([t.weir, *arguments, "-b", t.bootstrap], stdin=theirs, capture_output=True, text=True, timeout=WAIT, check=False)


@on(*ALL)
@pytest.mark.seconds(3)
def test_deleting_records(t):
    records, topic, compacted = Command(t, "records"), t.topic(partitions=2), t.topic(cleanup_policy="compact")
    times = fill(t, topic, 2, 6)
    records.fails("up to 4 records in 2 partitions", "delete", topic, "--before-offset", 2)
    records.fails("ends at offset 6", "delete", topic, "--before-offset", 7, "--force")
    records.fails("no partition 2", "delete", f"{topic}:0,2", "--all", "--force")
    records.fails("does not exist", "delete", topic, f"{topic}-absent", "--all", "--force")
    equal([(it["log_start_offset"], it["executed"]) for it in records.json("delete", topic, "--all", "--dry-run")], [(6, False)] * 2, "a dry run")
    for response in (b"n\n", b"\n", b"\x04"):
        done = on_a_terminal(t, response, "records", "delete", topic, "--all")
        check(done.returncode == 1 and f"{topic}-1: offsets 0 to 5" in done.stderr and "nothing was deleted" in done.stderr, done)
    equal(logs(t, topic), [(0, 6)] * 2, "the logs after each refusal")

    equal(on_a_terminal(t, b"y\n", "records", "delete", topic, "-p", "1", "--before-offset", "1").returncode, 0, "a confirmed deletion")
    equal(logs(t, topic), [(0, 6), (1, 6)], "the logs")
    moment = datetime.fromtimestamp(times[2] // 1000, UTC).isoformat()
    for arguments, start in ((("--before-datetime", moment), 2), (("--older-than", "3h"), 3), (("--before-offset", 1), 3), (("--older-than", "1m"), 6)):
        equal([it["log_start_offset"] for it in records.json("delete", topic, *arguments, "--force")], [start] * 2, arguments)
        equal(logs(t, topic), [(start, 6)] * 2, f"the logs after {arguments}")

    fill(t, topic, 2, 1)
    t.run(t.weir, "produce", "-b", t.bootstrap, compacted, "-k", "key", stdin="kept\n")
    records.fails("cleanup.policy", "delete", compacted, topic, "--all", "--force")
    equal((logs(t, compacted), logs(t, topic)), ([(0, 1)], [(7, 7)] * 2), "the logs after one topic has failed")
    for text, *arguments in (("name a topic", "--all"), ("--before-offset", topic), ("--before-offset", topic, "--before-offset", -1),
                             ("in the future", topic, "--before-datetime", "2172-01-31T08:00", "--force")):
        records.rejects(text, "delete", *arguments)
    undated = t.topic()
    equal(wire.Wire(t.bootstrap).produce(undated, 0, frames.batch([b"new"], -1))[0], 0, "Produce without a timestamp")
    records.fails("have no timestamps", "delete", undated, "--older-than", "7d", "--force")
    equal(logs(t, undated), [(0, 1)], "the log without timestamps")
    # Three records fill a segment, and the first one's only fresh record gets deleted.
    unordered = t.topic(segment_bytes=1 << 20)
    for days in (0, 3, 3, 0):
        batch = frames.batch([bytes(300_000)], int(datetime.now(UTC).timestamp() - days * 86_400) * 1000)
        equal(wire.Wire(t.bootstrap).produce(unordered, 0, batch)[0], 0, "Produce")
    records("delete", unordered, "--before-offset", 1, "--force")
    records("delete", unordered, "--older-than", "2d", "--force")
    equal(logs(t, unordered), [(3, 4)], "the log with a fresh record after old ones")
    t.prove("records are deleted up to an offset or a time, and only after a confirmation or with --force")


@pytest.mark.seconds(6)
def test_a_topic_is_described_without_the_figures_that_are_unavailable(test):
    server = Weir(test, overrides={"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                                   "allow.everyone.if.no.acl.found": "true"})
    test.weir, test.bootstrap = brokers.BINARY, server.bootstrap
    topic = Command(test, "topic")
    topic("create", "a", "b", "--partitions", 1)

    def figures(*arguments):
        found = [(it["log_end_offset"], it["size_bytes"]) for described in topic.json("describe", *arguments) for it in described["partitions"]]
        return found, topic.stderr.count("warning")
    Command(test, "acl")("add", "--cluster", "--deny-principal", "User:*", "--operation", "Describe")
    equal(figures("--timeout", 60_000), ([(0, None)] * 2, 1), "the figures and warnings without Describe on the cluster")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        server.stop()
        moved = Weir(test, "moved", server.data, {"advertised.listeners": f"PLAINTEXT://127.0.0.1:{closed.getsockname()[1]}",
                                                  "authorizer.class.name": ""})
        test.bootstrap = moved.bootstrap
        topic = Command(test, "topic")
        equal(figures(), ([(None, None)] * 2, 1), "the figures and warnings with an unreachable leader")
    test.prove("a missing permission or an unreachable leader costs only figures and one warning")


@on(KAFKA_4)
@pytest.mark.seconds(8)
def test_offsets_and_sizes_are_those_of_kafkas_tools(t):
    topic = t.topic(partitions=2)
    fill(t, topic, 1, 5)
    Command(t, "records")("delete", f"{topic}:0", "--before-offset", 2, "--force")
    [described] = Command(t, "topic").json("describe", topic)
    for field, time in (("log_start_offset", "earliest"), ("log_end_offset", "latest")):
        theirs = t.tool(TOOLS, "GetOffsetShell", "--bootstrap-server", t.bootstrap, "--topic", topic, "--time", time)
        equal([f"{topic}:{it['partition']}:{it[field]}" for it in described["partitions"]], theirs.split(), field)
    theirs = json.loads(t.tool(TOOLS, "LogDirsCommand", "--bootstrap-server", t.bootstrap, "--describe", "--topic-list", topic).splitlines()[-1])
    equal({f"{topic}-{it['partition']}": it["size_bytes"] for it in described["partitions"]},
          {it["partition"]: it["size"] for it in theirs["brokers"][0]["logDirs"][0]["partitions"]}, "the sizes")
    t.prove("the offsets are those of kafka-get-offsets.sh, and the sizes those of kafka-log-dirs.sh")


@on(*ALL)
@pytest.mark.seconds(3)
def test_a_live_transaction_is_listed_and_does_not_hang(t):
    from confluent_kafka import Producer
    transaction, topic, name = Command(t, "transaction"), t.topic(partitions=2), t.name("shop")
    producer = Producer({"bootstrap.servers": t.bootstrap, "transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(WAIT)
    producer.begin_transaction()
    producer.produce(topic, b"open", partition=1)
    equal(producer.flush(WAIT), 0, "the unsent records")
    [listed] = [it for it in transaction.json("list", "--state", "ongoing") if it["transactional_id"] == name]
    equal(listed["partitions"], [{"topic": topic, "partition": 1}], "the transaction's partitions")
    check(name not in transaction("list", "--state", "empty,CompleteCommit"), "the filter lets an open transaction pass")
    equal(transaction.json("find-hanging", topic, "--max-transaction-timeout", 0), [], "hanging transactions")
    transaction.fails("does not hang", "abort", topic, "-p", 1, "--start-offset", 0)
    transaction.fails("start at 0", "abort", topic, "-p", 1, "--start-offset", 5)
    transaction.fails("one partition", "abort", topic, "--start-offset", 0)

    consume = Command(t, "consume")
    committed = (topic, "-e", "--isolation-level", "read_committed")
    check(consume(*committed) == "" and "no visible record" in consume.stderr and "open transaction" in consume.stderr, consume.stderr)
    t.run(t.weir, "produce", "-b", t.bootstrap, topic, "-p", 1, stdin="later\n")
    equal(transaction.json("abort", f"{topic}:1", "--start-offset", 0, "--force")[0]["producer_id"], listed["producer_id"], "the producer")
    wait_until(lambda: consume(*committed) == "later\n", "the record after the aborted one")
    t.prove("an open transaction is listed, is not hanging, and is aborted only with --force")


@on(*ALL)
def test_elections_and_reassignments_on_one_broker(t):
    topic, reassign, plan = t.topic(partitions=2), Command(t, "reassign"), t.scratch / "plan.json"
    equal((Command(t, "leaders").json("elect"), Command(t, "leaders").json("elect", topic), reassign.json("list")), ([], [], []), "nothing to do")
    plan.write_text(reassign("generate", topic))
    equal([it["started"] for it in reassign.json("execute", plan)], [True] * 2, "the start")
    equal([it["state"] for it in reassign.json("watch", plan)], ["completed"] * 2, "the states")
    reassign.fails("cannot have 2 replicas on 1 broker", "generate", topic, "--replication-factor", 2)
    reassign.fails("broker 77 is not active", "generate", "--broker-list", 77)
    plan.write_text(plan.read_text().replace('"partition":1', '"partition":9'))
    reassign.fails(f"{topic}-9 of the plan does not exist", "execute", plan)
    reassign.fails("cannot read", "execute", t.scratch / "absent.json")
    for action in ("execute", "verify", "cancel"):
        reassign.rejects("name the file", action)
    reassign.rejects("cannot be used", "cancel", plan, "--all")
    t.prove("the commands work on a single broker, and name what is wrong with a plan")


def throttles(cluster, topic):
    config = Command(cluster, "config")
    entities = config.json("describe", topic) + config.json("describe", "--entity-type", "brokers")
    return {(it["entity_name"], name): entry["value"] for it in entities for name, entry in it["configs"].items() if "throttled" in name}


def move_replicas(test, cluster):
    reassign, plan = Command(cluster, "reassign"), test.scratch / "plan.json"
    topic = cluster.create_topic([[1], [2]])
    for _ in range(12):
        equal(cluster[1].wire().produce(topic, 0, wire.batch([bytes(300_000)]))[0], 0, "Produce")
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [3, 2]}]}))

    def tool(*arguments):
        return test.tool(cluster.version, REASSIGN, "--bootstrap-server", cluster[1].bootstrap, "--reassignment-json-file", plan, *arguments)

    def wait_throttles(count):
        return wait_until(lambda: len(found := throttles(cluster, topic)) == count and [found], f"{count} throttles")[0]

    tool("--execute", "--throttle", 1024)
    theirs = wait_throttles(8)
    equal([it["cancelled"] for it in reassign.json("cancel", plan)], [True], "the cancellation")
    wait_throttles(0)
    cluster.wait_partition(topic, 0, lambda it: it["replicas"] == [1], "the old replicas")
    reassign.fails("differs from the plan in 1 partition", "verify", plan)

    rollback = reassign("execute", plan, "--throttle", "1KiB").splitlines()[1]
    equal(wait_throttles(8), theirs, "the throttles")
    check("still in progress" in tool("--verify"), "Kafka's tool sees no reassignment")
    [moving] = wait_until(lambda: [it for it in reassign.json("list") if it["total_bytes"]], "the sizes")
    equal((moving["target_replicas"], sorted(moving["adding_replicas"]), moving["removing_replicas"]), ([3, 2], [2, 3], [1]), "the move")
    check(moving["copied_bytes"] < moving["total_bytes"] > 7_200_000, moving)
    equal((reassign.run("verify", plan).returncode, throttles(cluster, topic)), (3, theirs), "verify during the move")
    reassign.fails("--additional", "execute", plan)
    other, other_plan = cluster.create_topic([[1]]), test.scratch / "other.json"
    other_plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": other, "partition": 0, "replicas": [2]}]}))
    reassign("execute", other_plan, "--throttle", "1KiB", "--additional")
    reassign("cancel", other_plan)
    wait_until(lambda: all(name != other for name, _ in throttles(cluster, other)), "a finished topic loses its throttles")
    equal(throttles(cluster, topic), theirs, "the throttles of the move that goes on")
    reassign("execute", plan, "--throttle", "1GiB", "--additional")
    equal([it["state"] for it in reassign.json("watch", plan)], ["completed"], "the state")
    wait_throttles(0)

    plan.write_text(rollback)
    reassign("execute", plan)
    equal(reassign.json("watch", plan)[0]["replicas"], [1], "the replicas after the rollback")
    plan.write_text(reassign("generate", topic, "--replication-factor", 2, "--broker-list", "1,2"))
    tool("--execute")
    equal([it["replicas"] for it in reassign.json("watch", plan)], [[1, 2], [2, 1]], "the replicas of a generated plan")
    test.prove("weir sets the throttles of Kafka's tool, and each tool follows the other's plans and reassignments")


def move_beside_other_partitions(test, cluster):
    """The plan also lists partitions that stay where they are, and some of those have permanent throttles."""
    reassign, describe, plan = Command(cluster, "reassign"), Command(cluster, "topic"), test.scratch / "plan.json"
    leaders, followers, rate = "leader.replication.throttled.replicas", "follower.replication.throttled.replicas", "leader.replication.throttled.rate"
    topic, idle = cluster.create_topic([[1, 3], [1, 3], [3, 1]]), cluster.create_topic([[3]])
    limited = cluster.create_topic([[3, 1]], {leaders: "*", followers: "0:1"})
    cluster.reassign(topic, 0, [1])
    for _ in range(12):
        equal(cluster[1].wire().produce(topic, 0, wire.batch([bytes(300_000)]))[0], 0, "Produce")

    def tool(*arguments):
        return test.tool(cluster.version, REASSIGN, "--bootstrap-server", cluster[1].bootstrap, "--reassignment-json-file", plan, *arguments)

    def write(*entries):
        partitions = [{"topic": name, "partition": index, "replicas": ids} for name, index, ids in entries]
        plan.write_text(json.dumps({"version": 1, "partitions": partitions}))

    def wait_throttles(expected):
        def found():
            return {key: value for name in (topic, idle, limited) for key, value in throttles(cluster, name).items()}
        wait_until(lambda: found() == expected, lambda: f"{expected}, not {found()}")

    permanent, move = {(limited, leaders): "*", (limited, followers): "0:1"}, (topic, 0, [2])
    rates = {(str(node), name): "1024" for node in (1, 2) for name in (rate, rate.replace("leader", "follower"))}
    write(move, (topic, 1, [1, 3]), (idle, 0, [3]))
    tool("--execute", "--throttle", 1024)
    wait_until(lambda: (idle, leaders) in throttles(cluster, idle), "the throttles of Kafka's tool")
    reassign("cancel", plan)
    # Kafka's tool has not noted the earlier rates, and the permanent throttle of `limited` needs one on its brokers.
    check("brokers 1,3 keep rates" in reassign.stderr, reassign.stderr)
    wait_throttles(permanent | {(str(node), name): "1024" for node in (1, 3) for name in (rate, rate.replace("leader", "follower"))})
    for node in (1, 3):
        Command(cluster, "config")("alter", "--broker", node, "--delete-config", f"{rate},{rate.replace('leader', 'follower')}")
    wait_throttles(permanent)
    cluster.wait_partition(topic, 0, lambda it: it["replicas"] == [1], "the old replicas")

    cluster.alter(topic, {leaders: "2:3", followers: "2:3"})
    cluster.alter(3, {rate: 10**9}, kind=4)
    permanent |= {(topic, leaders): "2:3", (topic, followers): "2:3", ("3", rate): str(10**9)}
    wait_throttles(permanent)
    write(move, (topic, 1, [3, 1]), (topic, 2, [3, 1]), (idle, 0, [3]), (limited, 0, [3, 1]))
    reassign("execute", plan, "--throttle", 1024)
    wait_throttles(permanent | rates | {(topic, leaders): "0:1,2:3", (topic, followers): "0:2,2:3"})
    cluster.wait_partition(topic, 0, lambda it: len(it["replicas"]) == 2, "the move")
    for arguments in (["--topic", topic], ["--under-replicated-partitions"]):
        theirs = test.tool(cluster.version, "TopicCommand", "--bootstrap-server", cluster[1].bootstrap, "--describe", *arguments)
        ours, theirs = (re.findall(r"\t((?:ReplicationFactor|Partition|Replicas|Isr): [\d,]+)", text)
                        for text in (describe("describe", *arguments), theirs))
        equal((ours, len(ours)), (theirs, 10 if "--topic" in arguments else 0), arguments)
    equal(Command(cluster, "cluster").json("describe")[0]["under_replicated"], [], "the under-replicated partitions")
    reassign("execute", plan, "--throttle", "1GiB", "--additional")
    reassign("watch", plan)
    check("brokers 3 keep rates" in reassign.stderr, reassign.stderr)
    wait_throttles(permanent)

    write((topic, 0, [1]))
    rollback = next(line for line in tool("--execute").splitlines() if line.startswith("{"))
    reassign("watch", plan)
    plan.write_text(rollback)
    reassign("execute", plan)
    equal(reassign.json("watch", plan)[0]["replicas"], [2], "the replicas after the rollback plan of Kafka's tool")
    check("is completed" in tool("--verify", "--preserve-throttles"), "Kafka's tool sees another state")
    plan.write_text(reassign("generate", limited))
    check("unmoved_replicas" in plan.read_text() and "is completed" in tool("--verify", "--preserve-throttles"), "a plan with a mark")
    test.prove("only moves are throttled, other throttles stay, a move is not under-replication, and Kafka's rollback plan works")


@pytest.mark.jvm
@pytest.mark.seconds(30)
def test_only_the_throttles_of_moves_are_removed(test):
    lists = [f"{side}.replication.throttled.replicas" for side in ("leader", "follower")]
    rates, plan = [name.replace("replicas", "rate") for name in lists], test.scratch / "plan.json"
    with Cluster(test, [WEIR] * 3, properties={"replica.fetch.max.bytes": 100_000, "replica.fetch.response.max.bytes": 100_000}) as cluster:
        cluster.weir = str(brokers.BINARY)
        reassign = Command(cluster, "reassign")

        def write(topic, *replicas, **fields):
            entries = [{"topic": topic, "partition": index, "replicas": ids, **fields} for index, ids in enumerate(replicas)]
            plan.write_text(json.dumps({"partitions": entries}))

        def expect(topic, values, ids):
            expected = {(topic, name): value for name, value in zip(lists, values, strict=False)}
            expected |= {(str(node), name): "1024" for node in ids for name in rates}
            wait_until(lambda: throttles(cluster, topic) == expected, lambda: f"{expected}, not {throttles(cluster, topic)}")

        def filled(replicas, configs):
            topic = cluster.create_topic(replicas, configs)
            for _ in range(12):
                equal(cluster[1].wire().produce(topic, 0, wire.batch([bytes(300_000)]))[0], 0, "Produce")
            return topic

        is_generated = False
        # Permanent throttles. With rates on both brokers, the last two have the form of a move.
        for replicas, values, ids in (([[1]], ["0:3", "0:1,0:2"], [1]), ([[1], [1]], ["0:1,1:1", "5:2"], [1]),
                                      ([[1, 2]], ["0:1", "0:2"], [1]), *[([[1, 2]], ["0:1", "0:2"], [1, 2])] * 2):
            topic = cluster.create_topic(replicas, dict(zip(lists, values, strict=True)))
            cluster.alter(ids[-1], dict.fromkeys(rates, 1024), kind=4)
            expect(topic, values, ids)
            write(topic, *replicas)
            if len(ids) == 2 and (is_generated := not is_generated):
                plan.write_text(reassign("generate", topic, "--broker-list", "1,2"))
            for _ in ("the plan", "its rollback"):
                rollback = reassign("execute", plan, "--throttle", "1MiB").splitlines()[1]
                check("have no throttles" in reassign("verify", plan) and f"replicas of {topic}-0" in reassign.stderr, reassign.stderr)
                expect(topic, values, ids)
                plan.write_text(rollback)

        # A move replaces the permanent throttles only while it lasts.
        write(topic, [1, 2, 3])
        reassign("execute", plan, "--throttle", "1MiB")
        wait_until(lambda: throttles(cluster, topic).get(("3", rates[0])) == "1048576", "the move's rates")
        reassign("watch", plan)
        expect(topic, values, ids)
        check("replaced_throttles" not in plan.read_text(), plan.read_text())
        for node in ids:
            cluster.alter(node, dict.fromkeys(rates), kind=4)
        for name in [it["topic"] for it in Command(cluster, "topic").json("list")]:
            cluster.delete_topic(name)

        # Partition 1 is empty, so its move has ended before the cancellation.
        topic = filled([[1], [2]], {})
        write(topic, [2], [3])
        reassign("execute", plan, "--throttle", 1024)
        cluster.wait_partition(topic, 1, lambda it: it["replicas"] == [3], "the end of one move")
        equal([it["partition"] for it in reassign.json("cancel", "--all")], [0], "the cancelled moves")
        expect(topic, [], [])

        wildcard, topic = filled([[1]], dict.fromkeys(lists, "*")), cluster.create_topic([[3]])
        write(wildcard, [2])
        reassign("execute", plan, "--throttle", 1024)
        check("also limit its ordinary replication" in reassign.stderr, reassign.stderr)
        write(topic, [1])
        reassign("execute", plan, "--throttle", 1024, "--additional")
        reassign("watch", plan)
        check("brokers 1,2 keep their rates" in reassign.stderr, reassign.stderr)
        expect(topic, [], [1, 2])

        topic = cluster.create_topic([[1, 3]])
        cluster[3].stop()
        cluster.wait_fenced(3)
        write(topic, [1, 3], log_dirs=["any", "/data"])
        for action in ("verify", "watch", "cancel"):
            reassign(action, plan)
            check("broker 3 is not active" in reassign.stderr, reassign.stderr)
    test.prove("permanent throttles stay, ended moves lose theirs, replaced ones return, and a broker may be down")


def test_a_plan_may_name_only_the_directory_that_a_replica_gets_anyway(test):
    dirs = [test.scratch / name for name in "ab"]
    server = Weir(test, overrides={"log.dirs": ",".join(map(str, dirs))})
    test.weir, test.bootstrap = brokers.BINARY, server.bootstrap
    topic, reassign, plan = test.topic(), Command(test, "reassign"), test.scratch / "plan.json"
    for directory in [*dirs, test.scratch / "absent"]:
        plan.write_text(json.dumps({"partitions": [{"topic": topic, "partition": 0, "replicas": [1], "log_dirs": [str(directory)]}]}))
        for action in ("execute", "verify"):
            if (directory / f"{topic}-0").exists():
                reassign(action, plan)
                test.prove(f"{action} accepts the replica's directory")
            else:
                reassign.fails("neither the broker's only one nor the replica's", action, plan)


def abort_hanging(test, cluster):
    """Kafka, with its verification turned off, accepts the records of a transaction that no coordinator has."""
    transaction, topic, client = Command(cluster, "transaction"), cluster.create_topic([[1, 2], [1, 2]]), cluster[1].wire()
    producer = 4711
    for index in (0, 1):
        equal(client.produce(topic, index, wire.batch([b"before"]))[0], 0, "Produce")
        records = frames.batch([b"hanging"], wire.TIME, (producer, 0, 0), codec=TRANSACTIONAL)
        response = client.call("Produce", transactional_id="lost", acks=-1, timeout_ms=60_000,
                               topics=[{"name": topic, "partitions": [{"index": index, "records": records}]}])
        equal(response["topics"][0]["partitions"][0]["error"], 0, "Produce in a transaction")
        equal(client.produce(topic, index, wire.batch([b"after"]))[0], 0, "Produce")
    cluster.move_leader(topic, 1, 2)
    ours = [(it["topic"], it["partition"], it["producer_id"], it["start_offset"]) for it in transaction.json("find-hanging")]
    equal(ours, [(topic, index, producer, 1) for index in (0, 1)], "the hanging transactions")
    theirs = test.tool(cluster.version, "TransactionsCommand", "--bootstrap-server", cluster[1].bootstrap, "find-hanging", "--topic", topic)
    rows = sorted(line.split() for line in theirs.splitlines() if line.startswith(topic))
    equal([(it[0], int(it[1]), int(it[2]), int(it[5])) for it in rows], ours, "those of Kafka's tool")
    check(transaction.json("find-hanging", "--max-transaction-timeout", 10**9) == [] and "shows them" in transaction.stderr, transaction.stderr)
    for index in (0, 1):
        transaction("abort", "--topic", topic, "--partition", index, "--start-offset", 1)
    read = Command(cluster, "consume")(topic, "-e", "--isolation-level", "read_committed")
    equal((sorted(read.split()), transaction.json("find-hanging")), (["after"] * 2 + ["before"] * 2, []), "the state after the aborts")
    test.prove("weir finds the hanging transactions that Kafka's tool finds, and aborts them at a leader of either kind")


def elect_leaders(test, cluster):
    leaders, describe, topic = Command(cluster, "leaders"), Command(cluster, "topic"), cluster.create_topic([[3, 1], [3, 2], [1, 3], [3, 1]])
    cluster.reassign(topic, 3, [3])
    cluster[3].stop()
    cluster.wait_fenced(3)
    equal(logs(cluster, topic)[2:], [(0, 0), (None, None)], "the offsets of an online and an offline partition")
    check(re.search(r"Leader: none\t.*\tLogStartOffset: -\tLogEndOffset: -\tSizeBytes: -$", describe("describe", topic)), "the text")
    leaders.fails("down or not in sync", "elect", f"{topic}:0")
    cluster[3].start()
    cluster.wait_in_sync()
    equal(leaders.json("elect", f"{topic}:0,2"), [{"topic": topic, "partition": 0, "elected": True}], "the election of chosen partitions")
    check({"topic": topic, "partition": 1, "elected": True} in leaders.json("elect"), "the election of all partitions")
    cluster.wait_partitions(None, lambda found: all(it["leader"] == it["replicas"][0] for it in found.values()), "the preferred leaders")
    test.prove("preferred leaders are elected once they are in sync, and an offline partition is described without figures")


@pytest.mark.jvm
@pytest.mark.seconds(60)
@pytest.mark.parametrize("version", ["4.4.0", pytest.param("3.9.2", marks=pytest.mark.full)])
def test_in_a_mixed_cluster(test, version):
    # A follower's first fetch is not throttled, so it must be smaller than the partition.
    properties = {"replica.fetch.max.bytes": 100_000, "replica.fetch.response.max.bytes": 100_000}
    with Cluster(test, [JVM, WEIR, WEIR], version, properties=properties, overrides={1: {"transaction.partition.verification.enable": "false"}}) as cluster:
        cluster.weir = str(brokers.BINARY)
        for scenario in (move_replicas, move_beside_other_partitions, abort_hanging, elect_leaders):
            scenario(test, cluster)
