"""docs/reference/metrics.md is what running brokers report. With WEIR_WRITE_DOCS=1, the test writes that page."""

import difflib
import itertools
import os
import re

import pytest

from operate.monitoring import get
from weirtest import brokers, wire
from weirtest.certificates import Authority
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

PAGE = brokers.ROOT / "docs" / "reference" / "metrics.md"
HEAD = """# Metrics

This page lists every metric of `/metrics`. It is generated from running brokers, and a test keeps it true.
[Monitor](../guide/monitor.md) says which metrics to alert on, and [Monitoring](monitoring.md#differences-from-kafka) how they differ from Kafka's.

The last column says when a metric exists. "Cluster" means a cluster member or a combined node, and "eviction" that a producer entry has
been evicted. The other words name a feature that must be configured. A metric with the label `topic` may also have a total without that label.
The list leaves out the metrics of Kafka's controller on a [combined node](combined-nodes.md).
"""
SECTIONS = {"weir_": "weir's own metrics", "process_": "The process", "": "Metrics with Kafka's names"}
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS"}


def scrape(server):
    """{name: (type, help, labels)}"""
    found = {}
    for family in get(server.http, "/metrics")[1].split("# HELP ")[1:]:
        (name, text), kind, *samples = family.splitlines()[0].split(" ", 1), *family.splitlines()[1:]
        found[name] = kind.split()[-1], text, {label for line in samples for label in re.findall(r'[{,](\w+)="', line)} - {"le"}
    return found


def after_some_requests(server, topic_config=None, with_group=False):
    """Some labels appear only with a topic, a request or an error."""
    client = server.wire()
    if not server.partition("t").exists():
        equal(client.create_topic("t", 1, topic_config), 0, "CreateTopics")
    wait_until(lambda: client.produce("t", 0, wire.batch([b"a"]))[0] == 0, "Produce")
    equal(client.produce("t", 1, wire.batch([b"a"]))[0], 3, "Produce to a missing partition")
    if with_group:
        wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", "t", 0, 0) == 0, "OffsetCommit")
    # A request is counted after its response is sent, and before the next request of its connection is read.
    equal(client.produce("t", 0, wire.batch([b"a"]))[0], 0, "Produce")
    return scrape(server)


def with_a_tiered_topic(test):
    (store := test.scratch / "store").mkdir()
    server = Weir(test, "tiering", overrides={"remote.log.storage.system.enable": "true", "remote.log.storage.url": f"file://{store}",
                                              "remote.log.manager.task.interval.ms": 100})
    after_some_requests(server, {"remote.storage.enable": "true"})
    wait_until(lambda: "topic" in scrape(server)["kafka_server_brokertopicmetrics_remotelogsizebytes"][2], "the topic is tiered")
    return scrape(server)


def after_an_eviction(test):
    server = Weir(test, "eviction", budget="20MiB")
    after_some_requests(server)
    client, producer_ids = server.wire(), itertools.count()

    def is_refused():
        return client.produce("t", 0, wire.batch([b"a"], producer=(next(producer_ids), 0, 0)), acks=1)[0] != 0
    wait_until(lambda: any(is_refused() for _ in range(500)), "the memory for producers is full")
    # After a restart, the producers count as idle since the timestamps of their batches, which are an hour old.
    server.stop()
    server.start()
    client = server.wire()
    wait_until(lambda: not is_refused() and server.metric("weir_producer_evictions_total") > 0, "a producer entry is evicted", pause=0)
    return scrape(server)


def render(plain, others):
    """`plain`: the metrics of a default server. `others`: {condition: the metrics of such a broker}."""
    rows = {prefix: [] for prefix in SECTIONS}
    for name in sorted(set(plain).union(*others.values())):
        seen = [it[name] for it in (plain, *others.values()) if name in it]
        if name in plain:
            when = "always" if name in others["cluster"] else "standalone"
        else:
            when = ", ".join(condition for condition, it in others.items() if name in it)
        labels = ", ".join(f"`{label}`" for label in sorted(set().union(*(it[2] for it in seen))))
        rows[next(it for it in SECTIONS if name.startswith(it))].append(f"| `{name}` | {seen[0][0]} | {labels} | {seen[0][1]} | {when} |\n")
    header = "| metric | type | labels | meaning | exists |\n|---|---|---|---|---|\n"
    return HEAD + "".join(f"\n## {title}\n\n{header}{''.join(rows[prefix])}" for prefix, title in SECTIONS.items())


@pytest.mark.jvm
@pytest.mark.seconds(10)
def test_the_page_of_metrics_is_fresh(test):
    def with_listener(protocol, overrides):
        ports = [brokers.free_port() for _ in range(3)]
        listeners = f"PLAINTEXT://127.0.0.1:{ports[0]},{protocol}://127.0.0.1:{ports[2]}"
        return after_some_requests(Weir(test, protocol, ports=ports[:2], overrides={
            "listeners": f"{listeners},CONTROLLER://127.0.0.1:{ports[1]}", "advertised.listeners": listeners,
            "listener.security.protocol.map": f"CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,{protocol}:{protocol}", **overrides}))

    others = {
        "TLS": with_listener("SSL", Authority(test.scratch).issue("node").properties()),
        "SASL": with_listener("SASL_PLAINTEXT", {"sasl.enabled.mechanisms": "SCRAM-SHA-512", **AUTHORIZER}),
        "tiering": with_a_tiered_topic(test),
        "eviction": after_an_eviction(test),
    }
    with Cluster(test, [WEIR], controllers=0, overrides={1: {"kafka.controller.enable": "true"}}) as cluster:
        member = cluster.add_broker(WEIR)
        cluster.start()
        cluster.create_topic([[member.id]], name="t")
        others["cluster"] = after_some_requests(member)
        # The other metrics of a combined node are its controller's, and depend on the release of Kafka.
        others["child JVM"] = {name: it for name, it in scrape(cluster[1]).items() if name.startswith("weir_") and name not in others["cluster"]}
    page = render(after_some_requests(Weir(test), with_group=True), others)
    if os.environ.get("WEIR_WRITE_DOCS") == "1":
        PAGE.write_text(page, "utf-8")
    difference = list(difflib.unified_diff(PAGE.read_text("utf-8").splitlines(), page.splitlines(), n=0, lineterm=""))
    check(not difference, "run this test with WEIR_WRITE_DOCS=1:\n" + "\n".join(difference))
    test.prove("the page has the metrics of seven kinds of broker, with their types, labels and descriptions")


def test_every_metric_in_the_code_is_on_the_page(test):
    """Finds a metric that needs a configuration which the test above lacks."""
    code = "".join(file.read_text("utf-8").partition("#[cfg(test)]")[0] for file in (brokers.ROOT / "crates/broker/src/http").glob("*metrics*.rs"))
    names, page = set(re.findall(r'"((?:weir|kafka|process)_\w+)"', code)), PAGE.read_text("utf-8")
    check(len(names) > 100, "too few metrics were found:", len(names))
    equal(sorted(name for name in names if f"| `{name}" not in page), [], "metrics that the page lacks")
    test.prove(f"the page has the {len(names)} metrics whose names are literals in the code")
