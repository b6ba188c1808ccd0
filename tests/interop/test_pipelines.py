"""Flink's exactly-once sink and MirrorMaker 2 deliver each record once, although weir is killed during their transactions."""

from pathlib import Path

import pytest

from weirtest import brokers
from weirtest.kit import WAIT, check, equal, lines_of, wait_until
from weirtest.weir import Weir, admin, fill, read_all, topic_of, value_of

pytestmark = [pytest.mark.jvm, pytest.mark.full]

ROUND = 2000


def libs(name):
    home = brokers.INTEROP / "pipelines" / name / "libs"
    check(home.exists(), f"{home} is missing: run tests/interop/setup_pipelines.sh")
    return f"{home}/*"


def await_copy(process, server, topic, count):
    """Waits for `count` different committed records, which must be the first ones that were written, once each."""
    def committed():
        check(process.poll() is None, f"the pipeline exited with {process.returncode}")
        if not admin(server).list_topics(timeout=WAIT).topics.get(topic):
            return None
        values = [value for _, value in read_all(server, topic, committed=True)]
        return len(set(values)) >= count and values
    values = wait_until(committed, f"{count} committed records in {topic}", 3 * WAIT, pause=1)
    equal(values, [value_of(it) for it in range(count)], f"the committed records of {topic}")


def kill_after_an_append(server, topic, write):
    """Kills the server as soon as `write` has caused an append to the topic, and starts it again."""
    def stored_bytes():
        return sum(it.stat().st_size for it in server.segments(topic))
    before = stored_bytes()
    write()
    wait_until(lambda: stored_bytes() > before, f"an append to {topic}", pause=0.001)
    server.kill()
    server.start()


@pytest.mark.seconds(90)
def test_flinks_exactly_once_sink(test):
    server = Weir(test)
    source, target = topic_of(test, server), topic_of(test, server)
    test.run("javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-d", "classes", "-cp", libs("flink-sink"), Path(__file__).parent / "pipelines/FlinkCopy.java")
    (failure := test.scratch / "fail").touch()
    flink = test.spawn("java", *brokers.QUICK, "-Xmx1g", "-cp", f"{libs('flink-sink')}:classes", "FlinkCopy", server.bootstrap, source, target,
                       value_of(3 * ROUND - 1)[:8].decode())
    lines_of(flink)
    fill(server, source, ROUND)
    await_copy(flink, server, target, ROUND)
    kill_after_an_append(server, target, lambda: fill(server, source, ROUND, first=ROUND))
    await_copy(flink, server, target, 2 * ROUND)
    fill(server, source, ROUND, first=2 * ROUND)
    await_copy(flink, server, target, 3 * ROUND)
    check(not failure.exists(), "the task did not fail")
    written = len(read_all(server, target))
    check(written > 3 * ROUND, "the failed task left no aborted records")
    test.prove(f"of {written} records that Flink wrote across kill -9 and a failed task, exactly the {3 * ROUND} originals are committed")


@pytest.mark.seconds(180)
def test_mirror_maker_in_both_directions(test):
    weir, kafka = Weir(test), brokers.Broker("kafka-4.4.0", test.scratch / "kafka", heap="512m")
    servers = {"weir": weir, "kafka": kafka}
    properties = {"clusters": "weir,kafka", "topics": "orders", "emit.heartbeats.enabled": "false", "emit.checkpoints.enabled": "false",
                  "dedicated.mode.enable.internal.rest": "true", "listeners": "http://127.0.0.1:0", "sync.topic.acls.enabled": "false",
                  "replication.factor": 1, "offset-syncs.topic.replication.factor": 1, "offset.flush.interval.ms": 1000,
                  "weir->kafka.enabled": "true", "kafka->weir.enabled": "true",
                  **{f"{it}.storage.replication.factor": 1 for it in ("config", "offset", "status")}}
    for name, server in servers.items():
        properties |= {f"{name}.bootstrap.servers": server.bootstrap, f"{name}.exactly.once.source.support": "enabled"}
        fill(server, topic_of(test, server, name="orders", **{"retention.ms": -1}), ROUND)
    (test.scratch / "mirror.properties").write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    *java, path = brokers.java_command("3.9.2", "512m")
    mirror = test.spawn(*java, f"{path}:{libs('mirror-maker')}", "org.apache.kafka.connect.mirror.MirrorMaker", "mirror.properties")
    lines_of(mirror)

    def await_both(count):
        await_copy(mirror, weir, "kafka.orders", count)
        await_copy(mirror, kafka, "weir.orders", count)
    await_both(ROUND)
    kill_after_an_append(weir, "kafka.orders", lambda: [fill(it, "orders", ROUND, first=ROUND) for it in servers.values()])
    for server in servers.values():
        fill(server, "orders", ROUND, first=2 * ROUND)
    await_both(3 * ROUND)
    test.prove(f"MirrorMaker 2 committed {3 * ROUND} records once in each direction between weir and Kafka, across kill -9 of weir")
