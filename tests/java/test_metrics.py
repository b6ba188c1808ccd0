"""The Java consumer's metrics beside those of the stock consumer: the same names, and the same values where they must agree."""

import fnmatch
import math
import re

import pytest

from java import test_consumer
from java.test_applications import Deployment
from java.test_consumer import class_path, java
from weirtest import batches, brokers, logins
from weirtest.kit import check
from weirtest.session import PROPERTIES

pytestmark = pytest.mark.jvm
classes = test_consumer.classes

RECORDS = 40
EQUAL = ["records-consumed-total", "bytes-consumed-total", "records-lag", "records-lead", "preferred-read-replica", "assigned-partitions",
         "commit-total", "fetch-size-max", "fetch-throttle-time-max", "failed-authentication-total", "failed-reauthentication-total",
         "successful-reauthentication-total", "version", "commit-id"]
EQUAL_IF_CLASSIC = ["join-total", "sync-total", "rebalance-total", "failed-rebalance-total"]
# These depend on the timing of a run: a fast call takes 0 ms in Kafka, and it closes a connection only in some runs.
MAY_BE_ZERO = ["connection-close-*", "last-*-seconds-ago", "partition-*-latency-*", "time-between-poll-*", "records-lag-*"]


def documented_as_missing():
    page = (brokers.ROOT / "docs/reference/java.md").read_text()
    return re.findall(r"`([a-z*-]+)`", re.search(r"^Only these are missing.*?\n\n", page, re.MULTILINE | re.DOTALL)[0])


def measure(test, classes, version, config, topic, *options):
    """The class and the value of each metric, by group, name and tags."""
    out = test.run(*java(*options, "-cp", class_path(classes, version), "Observed"), "metrics", config, topic, RECORDS, timeout=500)
    rows = [line.split("\t")[1:] for line in out.splitlines() if line.startswith("metric\t")]
    return {tuple(row[:3]): tuple(row[3:]) for row in rows}


def is_positive(value):
    return value[0] != "java.lang.String" and float(value[1]) > 0 and math.isfinite(float(value[1]))


def matches(name, patterns):
    return any(fnmatch.fnmatch(name, pattern) for pattern in patterns)


@pytest.mark.seconds(10)
@pytest.mark.parametrize(("version", "protocol", "security"), [
    ("4.4.0", "classic", "PLAIN"),
    *(pytest.param(*case, marks=pytest.mark.full) for case in [
        ("4.4.0", "consumer", "plaintext"), *((version, "classic", "plaintext") for version in ("3.4.0", "3.7.0", "3.9.2", "4.1.0"))])])
def test_names_and_values(test, weir_jar, classes, version, protocol, security):
    quick = {"group.initial.rebalance.delay.ms": 0, "group.consumer.min.heartbeat.interval.ms": 200, "group.consumer.heartbeat.interval.ms": 200}
    deployment = Deployment(test, security, PROPERTIES | quick, prefix="dotted.t")
    for _ in range(4):
        deployment.append(0, batches.build([b"v" * 1000] * (RECORDS // 4)))
    group = {"heartbeat.interval.ms": 200} if protocol == "classic" else {"group.protocol": protocol}
    arguments = (test, classes, version, deployment.file("consumer", group), deployment.topic)
    stock, ours = measure(*arguments), measure(*arguments, f"-javaagent:{weir_jar}")
    check(any(name == "buffer-total-bytes" for _, name, _ in ours), "the agent had no effect")

    excused, shared = documented_as_missing(), sorted(stock.keys() & ours.keys())
    exact = EQUAL + EQUAL_IF_CLASSIC * (protocol == "classic")
    problems = {
        "missing": [key for key in stock.keys() - ours.keys() if not matches(key[1], excused)],
        "present, although the page calls it missing": [key for key in ours if matches(key[1], excused)],
        "of another class": [key for key in shared if stock[key][0] != ours[key][0]],
        "different": [key for key in shared if key[1] in exact and stock[key] != ours[key]],
        "not positive": [key for key in shared if is_positive(stock[key]) and not is_positive(ours[key]) and not matches(key[1], MAY_BE_ZERO)]}
    lines = [f"{key} is {what}: Kafka has {stock.get(key)}, weir {ours.get(key)}" for what, keys in problems.items() for key in sorted(keys)]
    check(not lines, "\n".join(lines))

    def total(metrics, group, name):
        return sum(float(value[1]) for key, value in metrics.items() if key[:2] == (group, name))
    received = total(ours, "consumer-metrics", "incoming-byte-total")
    check(0.8 < received / total(stock, "consumer-metrics", "incoming-byte-total") < 1.25, f"{received} bytes were received")
    check(0.95 < total(ours, "consumer-node-metrics", "incoming-byte-total") / received < 1.05, "the nodes' bytes do not add up")
    test.prove(f"{len(shared)} of the {len(stock)} metrics of kafka-clients {version} ({protocol}) exist and agree, and the page names the others")


def test_failed_logins_are_counted(test, weir_jar, classes):
    secured = logins.Secured(test)
    secured.weir()
    command = java(f"-javaagent:{weir_jar}", "-cp", class_path(classes, "3.9.2"), "Observed")
    out = test.run(*command, "refused", secured.client("PLAIN", is_valid=False), "t", 0)
    check("failed true, succeeded 0.0" in out, out)
    test.prove("a wrong password counts in failed-authentication-total only")
