"""`weir-summary`, from which a startup opens unchanged logs: after kill -9, and after another server has used the directory."""

import re

import pytest

from weirtest import brokers, jvm, wire
from weirtest.frames import Client, values_of
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

PARTITIONS = 1000


def summarized(test, **overrides):
    """A stopped server with a summary. Each partition has one record, and partition 0 has an idempotent producer's too."""
    server = Weir(test, overrides=overrides)
    equal(server.wire().create_topic("t", PARTITIONS), 0, "the creation")
    first = wire.batch([b"first"])
    equal(set(Client(server.bootstrap).produce({("t", n): first for n in range(PARTITIONS)}).values()), {(0, 0)}, "the appends")
    idempotent = wire.batch([b"once"], producer=(*server.wire().new_producer(), 0))
    equal(server.wire().produce("t", 0, idempotent), (0, 1), "the idempotent batch")
    equal(server.stop(), 0, "the exit code")
    check((server.data / "weir-summary").exists(), "the shutdown wrote no summary")
    return server, idempotent


def unchanged_logs(server):
    found = re.search(r"from the summary unchanged=(\d+)", server.log.read_text()[server.log_before:])
    return int(found[1]) if found else 0


def values(server, index):
    return [value for _, value in values_of(server.wire().fetch("t", index, 0)[4])]


@pytest.mark.slow
def test_startup_reads_only_the_logs_that_have_changed(test):
    server, idempotent = summarized(test, **{"log.initial.task.delay.ms": 0, "log.retention.check.interval.ms": 500,
                                             "log.retention.ms": -1})
    server.start()
    equal(unchanged_logs(server), PARTITIONS, "the logs that were opened from the summary")
    equal(server.wire().produce("t", 1, wire.batch([b"second"])), (0, 1), "an append")
    server.kill()
    server.start()
    equal(unchanged_logs(server), PARTITIONS - 1, "the logs that were opened from the summary after kill -9")
    equal(values(server, 1), [b"first", b"second"], "the records of the log that had changed")
    equal(server.wire().produce("t", 0, idempotent), (0, 1), "the idempotent batch, sent again")
    equal(server.wire().alter("t", {"retention.bytes": 0})[0], 0, "the change of retention")
    wait_until(lambda: server.wire().offset_for("t", PARTITIONS - 1, -2) == (0, 1), "retention in a log that no client has used")
    test.prove("after a shutdown and after kill -9, unchanged logs open from the summary, deduplicate and expire")


@pytest.mark.jvm
@pytest.mark.seconds(60)
@pytest.mark.full
@pytest.mark.parametrize("kafka", ["kafka-3.9.2", "kafka-4.4.0"])
def test_a_summary_that_kafka_has_outdated_hides_no_record(test, kafka):
    server, idempotent = summarized(test, **{"log.dirs.format.release": "3.9", "log.retention.ms": -1})
    summary = (server.data / "weir-summary").read_bytes()
    other = brokers.Broker(kafka, test.scratch / kafka, {"log.dirs": str(server.data), "log.retention.ms": -1}, heap="512m",
                           java_options=jvm.quick(kafka))
    one = wire.Wire(other.bootstrap)
    wait_until(lambda: all(one.offset_for("t", n, -1)[0] == 0 for n in (1, 2)), f"the leaders on {kafka}")
    equal(one.produce("t", 1, wire.batch([b"second"])), (0, 1), f"an append to {kafka}")
    equal(one.delete_records("t", 2, 1), (0, 1), f"DeleteRecords on {kafka}")
    check(other.stop() in (0, 143), other.tail())
    equal((server.data / "weir-summary").read_bytes(), summary, f"the summary after {kafka}")
    server.start()
    equal(values(server, 1), [b"first", b"second"], f"the records that {kafka} appended to")
    equal(server.wire().offset_for("t", 2, -2), (0, 1), "the log start offset after DeleteRecords")
    equal(server.wire().produce("t", 0, idempotent), (0, 1), "the idempotent batch, sent again")
    test.prove(f"{kafka} ignores the summary, and weir then has the records that it appended and not those that it deleted")
