"""weir plan --takeover on directories that Apache Kafka wrote."""

import json
import os
import re
import shutil
import signal
import urllib.request

import pytest

from install.program import contains, run
from weirtest import brokers, jvm
from weirtest.cluster import JVM, WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir, files_of, fill, read_all
from weirtest.wire import Wire

MIB = 1 << 20
GROUPS = 200
OTHER_USER = 54321
READS = ("open", "openat", "statx", "newfstatat", "stat", "access", "faccessat", "faccessat2", "readlink", "execve", "fcntl")


def state_of(directory):
    """Contents, times and modes of everything in a directory."""
    stats = {path: path.stat() for path in (directory, *directory.rglob("*"))}
    return files_of(directory), {path: (stat.st_mtime_ns, stat.st_ctime_ns, stat.st_mode) for path, stat in stats.items()}


def report(test, file, *overrides, code=0, prefix=()):
    arguments = [word for setting in overrides for word in ("--override", setting)]
    found = json.loads(run(test, "plan", "--takeover", file, "--format", "json", *arguments, code=code, prefix=prefix).stdout)
    equal(found["can_take_over"], code == 0, "the verdict")
    return found


def blockers(test, file, *overrides):
    return "\n".join(f"{it['id']}: {it['text']}" for it in report(test, file, *overrides, code=3)["blockers"])


def read_only_report(test, file, data, pid):
    """Checks a running node, which is paused so that any change is the check's own."""
    trace = test.scratch / "trace"
    os.kill(pid, signal.SIGSTOP)
    try:
        before = wait_until(lambda: (state := state_of(data)) == state_of(data) and state, "the paused node's files are still")
        found = report(test, file, prefix=["strace", "-f", "-qq", "-o", trace, "-e", "trace=%file,%network,flock,fcntl,ftruncate"])
        equal(state_of(data), before, "the directory after the check")
    finally:
        os.kill(pid, signal.SIGCONT)
    calls = re.findall(r"^\d+ +(\w+)\((.*)", trace.read_text(), re.MULTILINE)
    check(any("__cluster_metadata" in arguments for _, arguments in calls), "strace saw nothing")
    equal([it for it in calls if it[0] not in READS or re.search("O_WRONLY|O_RDWR|O_CREAT|O_TRUNC|SETLK", it[1])], [], "calls that are no reads")
    equal(found["running"], True, "whether the node runs")
    return found


def populate(node):
    client = Wire(node.bootstrap)
    equal(client.create_topic("orders", 3), 0, "CreateTopics")
    records = fill(node, "orders", 100)
    wait_until(lambda: client.find_coordinator("g") == 0, "a coordinator")
    for group in range(GROUPS):
        wait_until(lambda group=group: client.commit(f"group-{group}", "orders", 0, 5) == 0, "a commit")
    return records


@pytest.mark.seconds(15)
@pytest.mark.jvm
def test_kafka_3_9_2(test):
    settings = {**brokers.NO_RETENTION, "offsets.topic.num.partitions": "2", "metadata.log.max.record.bytes.between.snapshots": "1000"}
    kafka = brokers.Broker("kafka-3.9.2", test.scratch / "kafka", settings, heap="256m", java_options=jvm.quick("3.9.2"))
    file, data = kafka.dir / "server.properties", kafka.data
    records = populate(kafka)
    run(test, "quota", "-b", kafka.bootstrap, "--alter", "--client", "slow", "--add-config", "producer_byte_rate=1024")
    found = read_only_report(test, file, data, kafka.pid)
    node = found["node"]
    equal([node[key] for key in ("mode", "metadata_version", "topics", "partitions", "segments")], ["standalone", 21, 2, 5, 5], "the node")
    equal(node["log_bytes"], sum(it.stat().st_size for it in data.glob("*/*.log") if "__cluster" not in str(it)), "the size of the logs")
    contains(run(test, "plan", "--takeover", file).stdout, "weir can take over this node. It is running", "memory.budget.bytes=64MiB")
    kafka.stop()
    equal(report(test, file)["running"], False, "whether the node runs")

    sasl = ["listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT", "sasl.enabled.mechanisms=PLAIN"]
    for overrides, reason in [
        (["authorizer.class.name=com.example.Ranger"], "properties: authorizer.class.name"),
        (["node.id=2", "controller.quorum.voters="], "belongs to node 1"),
        (["controller.quorum.voters=1@127.0.0.1:1,2@127.0.0.1:2"], "a static quorum cannot grow"),
        ([f"log.dirs={data},{test.scratch / 'unmounted'}"], "unmounted/meta.properties does not exist"),
        (["memory.budget.bytes=16MiB"], "budget: memory.budget.bytes is 16 MiB"),
        (["max.partitions=2"], "set max.partitions to 5"),
        ([*sasl, "listener.name.plaintext.plain.sasl.server.callback.handler.class=com.example.Ldap"], "sasl: listener PLAINTEXT"),
        (["listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SSL"], "tls: "),
    ]:
        contains(blockers(test, file, *overrides), reason)
    check(not (test.scratch / "unmounted").exists(), "the check created a directory")
    contains(run(test, "plan", "--takeover", file, "--override", "max.partitions=2", code=3).stdout, "cannot take over", "Blockers:")

    # An append in progress is normal; corruption is not.
    copy = shutil.copytree(data, test.scratch / "copy")
    metadata = copy / "__cluster_metadata-0"
    check(list(metadata.glob("*.checkpoint")), "Kafka wrote no snapshot")
    [segment] = metadata.glob("*.log")
    whole = segment.read_bytes()
    for tail in (whole[:70], bytes(4096)):
        segment.write_bytes(whole + tail)
        equal(report(test, file, f"log.dirs={copy}")["node"], report(test, file)["node"], "the node")
    shutil.move(copy / "orders-1", copy / "other-1")
    contains(str(report(test, file, f"log.dirs={copy}")["warnings"]), "have no directory", "orders-1", "other-1")
    segment.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    contains(blockers(test, file, f"log.dirs={copy}"), "metadata: ", "crc")

    server = Weir(test, data=data, overrides=settings, budget=found["budget"]["minimum_bytes"])
    equal(read_all(server, "orders"), records, "the records")
    contains(run(test, "quota", "-b", server.bootstrap, "--describe").stdout, "slow", "1024")
    client = server.wire()
    for group in range(GROUPS):
        wait_until(lambda group=group: client.committed(f"group-{group}", "orders", 0) == (0, 5), "a group's offset")
    with urllib.request.urlopen(f"http://{server.http}/memory", timeout=120) as page:
        [used] = [it["used"] for it in json.load(page)["budgets"] if it["name"].endswith("groups")]
    # The lease is the state, rounded up to 64 KiB.
    check(0 < used < node["coordinator_bytes"] + (64 << 10), f"groups use {used} bytes, and the estimate was {node['coordinator_bytes']}")
    test.prove("no write, lock or connection while Kafka runs; blockers are named; weir then serves the data within the minimum budget")


@pytest.mark.root
def test_root_is_warned_of_the_data_of_another_user(test):
    server = Weir(test)
    server.stop()
    file, remedy = server.dir / "server.properties", f"`chown -R {OTHER_USER} {server.data.resolve()}`"
    check(not server.said("chown"), "a warning about the user's own directory")

    def create_user(code=0):
        return run(test, "user", "create", "admin", "--offline", file, "--password-env=PASSWORD", env={"PASSWORD": "secret"}, code=code).stderr

    check("chown" not in create_user(), "a warning of --offline about the user's own directory")
    for of_directory, of_file in [(0, 0), (OTHER_USER, 0), (0, OTHER_USER), (OTHER_USER, OTHER_USER)]:
        os.chown(server.data, of_directory, -1)
        os.chown(server.data / "meta.properties", of_file, -1)
        found = [it["id"] for it in report(test, file)["warnings"] if remedy in it["text"]]
        equal(found, ["directories"] if of_directory or of_file else [], f"the warnings for the owners {of_directory} and {of_file}")

    # The lock is the first file that startup creates, so a startup that fails there has written nothing.
    lock = server.data / ".lock"
    lock.unlink(missing_ok=True)
    lock.mkdir()
    before = state_of(server.data)
    test.expect_errors("Is a directory")
    said = server.start_fails()
    contains(create_user(code=1), "runs as user root", remedy)
    equal(state_of(server.data), before, "the directory after the two failures")
    contains(said, "runs as user root", remedy)
    lock.rmdir()
    contains(create_user(), remedy)
    server.start()
    server.said_soon("WARN", remedy)
    test.prove("the check, --offline and the startup name the owner and the remedy before anything is written, and none refuses")


def test_stored_throttles_are_not_called_unknown(test):
    server = Weir(test)
    throttles = ["replica.alter.log.dirs.io.max.bytes.per.second", "leader.replication.throttled.rate", "follower.replication.throttled.rate"]
    equal(server.wire().alter("1", dict.fromkeys(throttles, MIB), 4)[0], 0, "the error of IncrementalAlterConfigs")
    server.stop()
    warnings = report(test, server.dir / "server.properties")["warnings"]
    equal([it for it in warnings if any(name in it["text"] for name in throttles)], [], "the warnings about throttles")
    test.prove("the plan does not warn of the three throttles, which are applied")


@pytest.mark.seconds(5)
def test_the_minimum_budget_is_what_startup_needs(test):
    server = Weir(test, overrides=brokers.NO_RETENTION)
    equal(server.wire().create_topic("t"), 0, "CreateTopics")
    server.stop()
    # Empty segments take the same memory as full ones.
    test.expect_errors("a segment ends before the next one begins")
    for offset in range(1, 12_000):
        (server.partition("t") / f"{offset:020}.log").touch()
    file = server.dir / "server.properties"
    least = report(test, file)["budget"]["minimum_bytes"]
    contains(blockers(test, file, f"memory.budget.bytes={least - MIB}"), f"needs at least {least // MIB} MiB")
    command = server.command
    server.command = [*command, "--override", f"memory.budget.bytes={least - MIB}"]
    contains(server.start_fails(), "segments, which need")
    server.command = [*command, "--override", f"memory.budget.bytes={least}"]
    server.start()
    test.prove(f"12,000 segments start in {least // MIB} MiB, and not in one MiB less")


@pytest.mark.full
@pytest.mark.seconds(20)
@pytest.mark.jvm
def test_takeover_of_kafka_4_4_0_with_its_default_features(test):
    kafka = brokers.Broker("kafka-4.4.0", test.scratch / "kafka", heap="256m", java_options=jvm.quick("4.4.0"))
    records = populate(kafka)
    equal(report(test, kafka.dir / "server.properties")["blockers"], [], "the blockers")
    kafka.kill()
    equal(read_all(Weir(test, data=kafka.data), "orders"), records, "the records")
    test.prove("the plan has no blocker, and weir starts on the directory after kill -9")


@pytest.mark.full
@pytest.mark.seconds(60)
@pytest.mark.jvm
def test_takeover_of_a_broker_in_a_cluster(test):
    with Cluster(test, [JVM], short_sessions=True) as cluster:
        node = cluster[1]
        records = populate(node)
        found = read_only_report(test, node.file, node.data, node.process.pid)
        equal([found["node"][key] for key in ("mode", "partitions")], ["broker", 6], "the node")
        contains(blockers(test, cluster[101].file), "a controller-only node")
        contains(blockers(test, node.file, "process.roles=broker,controller", "controller.quorum.voters="), "quorum: ")
        node.swap(WEIR)
        equal(read_all(node, "orders"), records, "the records")
        test.prove("the check changes nothing, and weir then replaces the broker")


@pytest.mark.full
@pytest.mark.seconds(40)
@pytest.mark.jvm
def test_takeover_of_a_broker_with_share_groups(test):
    with Cluster(test, [JVM]) as cluster:
        equal(report(test, cluster[1].file)["blockers"], [], "the blockers")
        test.prove("the default features of Kafka 4.4 do not block a broker's takeover")
