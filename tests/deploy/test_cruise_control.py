"""The records that weir writes for Cruise Control, read with librdkafka and judged by the rules of its sampler."""

import collections
import contextlib
import itertools
import json
import os
import socket
import struct
import time
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import ConfigResource

from weirtest import brokers, measure, wire
from weirtest.budgeted import Server, create, tmpfs
from weirtest.cgroups import cpu_group
from weirtest.cluster import WEIR, Cluster
from weirtest.encrypted import SECRET, USER, Listeners
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir, admin

CLASS = "com.linkedin.kafka.cruisecontrol.metricsreporter.CruiseControlMetricsReporter"
OWN, CLIENT, TOPIC = "cruise.control.metrics.", "cruise.control.metrics.reporter.", "__CruiseControlMetrics"
ON = {"metric.reporters": CLASS, "num.partitions": 1, f"{CLIENT}metrics.reporting.interval.ms": 500}
CREATES = {f"{OWN}topic.auto.create": "true", f"{OWN}topic.num.partitions": 1, f"{OWN}topic.replication.factor": 1}
BYTES_IN, BYTES_OUT, SIZE, CPU, REPLICATION_IN, REPLICATION_OUT, BATCHES, RECORDS = 2, 3, 4, 5, 6, 7, 13, 15
PRODUCE_RATE, FOLLOWER_RATE, IDLE, PRODUCE_TOTAL_MAX, PRODUCE_TOTAL_MEAN = 16, 18, 19, 28, 29
# The sampler skips a broker that lacks one of these raw metric types.
OF_BROKER = set(range(63)) - {2, 3, 4, 11, 12, 13, 14, 15}


def decode(message):
    """(broker id, time), (type, topic, partition) and the value of one record, whose framing, key and timestamp it checks."""
    data, topic, partition, at = message.value(), None, None, 15
    kind, version, metric, time_ms, broker = struct.unpack_from(">bbbqi", data)
    if kind:
        end = at + 4 + struct.unpack_from(">i", data, at)[0]
        topic, at = data[at + 4:end].decode(), end
    if kind == 2:
        partition, at = struct.unpack_from(">i", data, at)[0], at + 4
    (value,) = struct.unpack(">d", data[at:])
    equal((version, kind), (0, 0 if metric in OF_BROKER else 2 if metric == SIZE else 1), f"the version and class of type {metric}")
    equal((message.key().decode(), message.timestamp()[1]), (topic if kind == 1 else str(broker), time_ms), "the key and the timestamp")
    check(0 <= value < float("inf"), f"type {metric} has the value {value}")
    return (broker, time_ms), (metric, topic, partition), value


class Reports(contextlib.AbstractContextManager):
    """Reads the metrics topic. A report is {(type, topic, partition): value}."""

    def __init__(self, server, topic=TOPIC, partitions=1):
        wait_until(lambda: (it := admin(server).list_topics(timeout=WAIT).topics.get(topic)) and len(it.partitions) == partitions, f"{topic} exists")
        self.consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "none", "enable.auto.commit": False})
        self.consumer.assign([TopicPartition(topic, index, 0) for index in range(partitions)])
        self.seen = collections.defaultdict(dict)

    def __exit__(self, *_):
        self.consumer.close()

    def next(self, broker=1, condition=bool, timeout=WAIT):
        """The first complete report from now on that meets the condition. A report is complete once a later one has begun."""
        since_ms = time.time() * 1000

        def found():
            for message in self.consumer.consume(10_000, 0.05):
                check(not message.error(), message.error())
                report, key, value = decode(message)
                check(key not in self.seen[report], f"{key} is twice in one report")
                self.seen[report][key] = value
            times = sorted(time_ms for own, time_ms in self.seen if own == broker and time_ms > since_ms)
            return next((it for time_ms in times[:-1] if condition(it := self.seen[broker, time_ms])), None)
        report = wait_until(found, f"a matching report of broker {broker}", timeout, 0)
        equal({metric for metric, topic, _ in report if topic is None}, OF_BROKER, "the broker's metric types")
        return report


def sizes(report):
    """The sizes of the partitions, apart from those that the reader's group id causes."""
    return {(topic, index): value for (metric, topic, index), value in report.items() if metric == SIZE and topic != "__consumer_offsets"}


def cpu_seconds(server):
    return sum(map(int, Path(f"/proc/{server.pid}/stat").read_text().rsplit(")")[1].split()[11:13])) / os.sysconf("SC_CLK_TCK")


def reported_cpu_seconds(reports):
    """The CPU time that the reports so far stand for, if the broker may use one processor."""
    pairs = itertools.pairwise(sorted(reports.seen.items()))
    return sum(it.get((CPU, None, None), 0) * (time_ms - before) / 1000 for ((_, before), _), ((_, time_ms), it) in pairs)


def plan_warnings(test, server, *overrides):
    arguments = [part for it in overrides for part in ("--override", it)]
    out = test.run(brokers.BINARY, "plan", "--takeover", "--format", "json", server.dir / "server.properties", *arguments)
    return [it["text"] for it in json.loads(out)["warnings"] if "eporter" in it["text"] or "ruise" in it["text"]]


def test_a_report_has_every_metric_that_the_sampler_needs_with_true_values(test):
    server = Weir(test, overrides={**ON, **CREATES, "max.metric.partitions": 1})
    client, batch = server.wire(), wire.batch([b"x" * 1000] * 5)
    equal([client.create_topic("a.b", 2), client.create_topic("idle", 3)], [0, 0], "CreateTopics")
    with Reports(server) as reports:
        reports.next()
        for offset in range(0, 100, 5):
            equal((client.produce("a.b", 1, batch), client.fetch("a.b", 1, offset)[0]), ((0, offset), 0), "Produce and Fetch")
        report = reports.next()
        equal(sizes(report).keys(), {("a_b", 0), ("a_b", 1), *(("idle", n) for n in range(3)), (TOPIC, 0), ("__cluster_metadata", 0)}, "the partitions")
        equal([sizes(report)["a_b", index] for index in (0, 1)], [0, 20 * len(batch)], "the sizes")
        equal({topic for metric, topic, _ in report if metric == BYTES_IN}, {"a_b", TOPIC}, "the topics with traffic")
        rate = {metric: value for (metric, topic, _), value in report.items() if topic == "a_b"}
        equal([round(rate[it] / rate[BATCHES], 3) for it in (BYTES_IN, RECORDS)], [len(batch), 5], "the bytes and records of a batch")
        own = {metric: value for (metric, topic, _), value in report.items() if topic is None}
        check(rate[BYTES_OUT] > 0 and own[PRODUCE_RATE] > 0 and 0 < own[IDLE] <= 1 and own[FOLLOWER_RATE] == 0, rate, own)
        check(0 < own[PRODUCE_TOTAL_MEAN] <= own[PRODUCE_TOTAL_MAX], own)
        # The first rate of a topic is that of its interval, which gives the unit.
        history = [(time_ms, it) for (_, time_ms), it in sorted(reports.seen.items())]
        at = next(n for n, (_, it) in enumerate(history) if (BYTES_IN, "a_b", None) in it)
        counted = history[at][1][BYTES_IN, "a_b", None] * (history[at][0] - history[at - 1][0]) / 1000
        check(abs(counted - sizes(history[at][1])["a_b", 1]) <= 0.1 * counted + 2 * len(batch), f"the first rate stands for {counted} bytes")
        check(0 < reported_cpu_seconds(reports) <= cpu_seconds(server) + 0.05, reported_cpu_seconds(reports), "of", cpu_seconds(server))
    test.prove("55 broker metrics, the rates of topics with traffic, and the size of every partition, under names without dots")


@pytest.mark.full
@pytest.mark.root
def test_cpu_use_is_a_fraction_of_the_cgroups_quota(test):
    server = Weir(test, overrides={**ON, f"{CLIENT}kubernetes.mode": "true"})
    # Otherwise the reader's group id creates its topic just before the first measurement, and a later report includes that work.
    wait_until(lambda: server.wire().find_coordinator("none") == 0, "the coordinator")
    with cpu_group(0.5) as group:
        (group.inner / "cgroup.procs").write_text(str(server.pid))
        with Reports(server) as reports:
            reports.next()
            reported, used = reported_cpu_seconds(reports), cpu_seconds(server)
            wait_until(lambda: server.metrics() and cpu_seconds(server) > used + 1, "the broker works for a second")
            reports.next()
            ratio = (reported_cpu_seconds(reports) - reported) / (cpu_seconds(server) - used)
        server.kill()
    check(1.7 < ratio < 2.3, f"the reports have {ratio} times the use of one processor")
    test.prove("with a quota of half a processor, the reported use is twice that of one processor")


def test_the_topic_is_created_and_an_existing_one_is_updated(test):
    def described(server):
        (found,) = admin(server).describe_configs([ConfigResource("topic", "m")]).values()
        configs = found.result(WAIT)
        return [len(admin(server).list_topics(timeout=WAIT).topics["m"].partitions), *(configs[it].value for it in ("retention.ms", "cleanup.policy"))]
    settings = {**ON, **CREATES, f"{OWN}topic": "m", f"{OWN}topic.num.partitions": 2, "auto.create.topics.enable": "false"}
    server = Weir(test, overrides=settings)
    with Reports(server, "m", 2):
        equal(described(server), [2, "18000000", "delete"], "the new topic")
    equal(server.wire().alter("m", {"cleanup.policy": "compact"})[0], 0, "IncrementalAlterConfigs")
    equal(server.stop(), 0, "the exit code")
    server = Weir(test, "again", server.data, {**settings, f"{OWN}topic.num.partitions": 3, f"{OWN}topic.retention.ms": 60_000})
    with Reports(server, "m", 3) as reports:
        equal(described(server), [3, "60000", "delete"], "the existing topic")
        reports.next()
    test.prove("the reporter creates its topic, and later adds partitions and restores its retention and cleanup policy")


def test_a_dynamic_config_turns_the_reporter_on_and_off(test):
    server = Weir(test, overrides={**ON, "metric.reporters": ""})
    client = server.wire()

    def threads():
        return [name for name in measure.thread_names(server.pid) if "reporter" in name]
    equal(threads(), [], "the reporter's threads while it is off")
    equal(client.alter("", {"metric.reporters": CLASS}, kind=4)[0], 0, "IncrementalAlterConfigs")
    with Reports(server) as reports:
        reports.next()
    check(threads() and not server.said("WARN", "metric.reporters"), server.tail())
    equal(client.alter("", {"metric.reporters": "org.apache.kafka.common.metrics.JmxReporter"}, kind=4)[0], 0, "IncrementalAlterConfigs")
    wait_until(lambda: threads() == [], "the reporter's threads end")
    test.prove("the reporter runs only while metric.reporters names it, and the broker creates its topic on demand")


@pytest.mark.external
@pytest.mark.parametrize("protocol", ["SSL", "SASL_SSL"])
def test_the_reporter_connects_with_pem_keys_from_a_config_provider(test, protocol):
    listeners = Listeners(test.scratch, REPLICATION=protocol)
    identity, secrets = listeners.identity, f"${{dir:{listeners.authority.directory}"
    client = {"bootstrap.servers": listeners.addresses["REPLICATION"], "security.protocol": protocol, "ssl.endpoint.identification.algorithm": "HTTPS",
              "ssl.truststore.type": "PEM", "ssl.truststore.certificates": f"{secrets}:ca.crt}}", "ssl.keystore.type": "PEM",
              "ssl.keystore.certificate.chain": f"{secrets}:{identity.certificate.name}}}", "ssl.keystore.key": f"{secrets}:{identity.key.name}}}",
              "sasl.mechanism": "PLAIN",
              "sasl.jaas.config": f'org.apache.kafka.common.security.plain.PlainLoginModule required username="{USER}" password="{SECRET}";'}
    server = Weir(test, ports=listeners.ports, overrides={
        **listeners.properties(REPLICATION={"ssl.client.auth": "required"}), **ON, **CREATES, **{CLIENT + k: v for k, v in client.items()},
        f"{OWN}topic": "strimzi.cruisecontrol.metrics", f"{CLIENT}kubernetes.mode": "true", "config.providers": "dir",
        "config.providers.dir.class": "org.apache.kafka.common.config.provider.DirectoryConfigProvider"})
    with Reports(server, "strimzi.cruisecontrol.metrics") as reports:
        check(("strimzi_cruisecontrol_metrics", 0) in sizes(reports.next()), "the size of the metrics topic")
    log = server.log.read_text()
    check(SECRET not in log and "PRIVATE KEY" not in log and not server.said("WARN", "ruise"), log)
    test.prove(f"the reporter connects over {protocol} with Strimzi's properties, and logs no secret")


def test_a_failure_is_logged_once_and_delays_nothing(test):
    quick = {f"{CLIENT}metrics.reporting.interval.ms": 20, f"{CLIENT}max.block.ms": 20}
    server = Weir(test, overrides={**ON, **quick, "auto.create.topics.enable": "false"})
    server.said_soon("WARN", "cannot report to Cruise Control")
    asked = server.metric("weir_requests_total")
    wait_until(lambda: server.metric("weir_requests_total") > asked + 10, "the reporter keeps asking for its topic")
    equal((server.log.read_text().count("cannot report"), server.health()), (1, 200), "the warnings and /health")
    equal(server.wire().create_topic(TOPIC), 0, "CreateTopics")
    server.said_soon("reports to Cruise Control have resumed")
    server.kill()

    forever = {CLIENT + name: 2_000_000 for name in ("max.block.ms", "request.timeout.ms", "socket.connection.setup.timeout.ms")}
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(WAIT)
        server = Weir(test, "stalled", overrides={**ON, **forever, f"{CLIENT}bootstrap.servers": f"127.0.0.1:{silent.getsockname()[1]}"})
        with silent.accept()[0]:
            equal(server.stop(), 0, "the exit code while the reporter waits for a response")
    test.prove("a missing topic gives one warning until it exists, and a stalled reporter does not hold up the shutdown")


def test_the_takeover_check_warns_only_of_settings_that_do_not_work(test):
    server = Weir(test, overrides={**ON, f"{OWN}topic.num.partitions": "many"})
    server.said_soon("WARN", "nothing is reported to Cruise Control", f"{OWN}topic.num.partitions", "many")
    equal((server.health(), server.stop()), (200, 0), "/health and the exit code")
    valid = [f"{name}={value}" for name, value in CREATES.items()]
    equal(plan_warnings(test, server, *valid), [], "the warnings for valid settings")
    equal(plan_warnings(test, server, *valid, f"metric.reporters=org.apache.kafka.common.metrics.JmxReporter, {CLASS}"), [], "the warnings with JMX")
    for override, expected in {
        f"metric.reporters={CLASS},com.example.Other": "other than Cruise Control's",
        f"{OWN}topic=a b": "nothing is reported",
        f"{OWN}topic.min.insync.replicas=2": "auto.create has no effect",
        f"{OWN}topic.retension.ms=1": "is unknown",
        f"{CLIENT}metrics.reporting.interval.ms=0": "at least 1",
        f"{CLIENT}acks=2": "invalid acks",
        f"{CLIENT}security.protocol=SASL_PLAINTEXT": "nothing is reported",
    }.items():
        found = plan_warnings(test, server, *valid, override)
        check(len(found) == 1 and expected in found[0], override, found)
    test.prove("the reporter itself causes no warning; each invalid setting causes one, and does not stop the broker")


@pytest.mark.root
@pytest.mark.parametrize(("count", "budget_mib", "interval_ms"), [(3000, 64, 500), pytest.param(100_000, 640, 20_000, marks=pytest.mark.full)])
def test_a_report_that_exceeds_the_producers_buffer_is_complete(test, count, budget_mib, interval_ms):
    with Server(test, budget_mib, {**ON, **CREATES, f"{CLIENT}metrics.reporting.interval.ms": interval_ms}, data=tmpfs(test, "2g")) as server:
        names = count // 1000
        client, topics = server.wire(), [f"{number:0200}" for number in range(names)]
        for topic in topics:
            create(client, topic, count // names)
        with Reports(server) as reports:
            report = reports.next(timeout=4 * WAIT)
        expected = {(topic, index) for topic in topics for index in range(count // names)}
        equal(sizes(report).keys() ^ expected, {(TOPIC, 0), ("__cluster_metadata", 0)}, "the missing and the other partitions")
    test.prove(f"a report has the sizes of all {count} partitions, within a budget of {budget_mib} MiB")


def test_the_reporter_waits_for_memory_that_the_budget_lacks(test):
    server = Weir(test, budget="20MiB", overrides={**ON, f"{CLIENT}compression.type": "zstd"})
    server.said_soon("WARN", "cannot report to Cruise Control", "raise memory.budget.bytes")
    equal(server.wire().alter("1", {"memory.budget.bytes": 64 << 20}, kind=4)[0], 0, "raising the budget")
    with Reports(server) as reports:
        reports.next()
    test.prove("the reporter's memory is leased, and it begins to report once the budget is raised")


@pytest.mark.jvm
@pytest.mark.seconds(20)
@pytest.mark.parametrize("controllers", [1, pytest.param(0, marks=pytest.mark.full)], ids=["members", "combined"])
def test_each_broker_reports_the_load_that_it_leads_and_follows(test, controllers):
    with Cluster(test, [WEIR, WEIR], controllers=controllers, properties={**ON, **CREATES}) as cluster, Reports(cluster[1]) as reports:
        topic, batch = cluster.create_topic([[1, 2]], name="t"), wire.batch([b"x" * 1000])
        reports.next(1), reports.next(2)
        equal(cluster[1].wire().produce(topic, 0, batch)[0], 0, "Produce")
        leader, follower = reports.next(1), reports.next(2)
        equal([sizes(it)[topic, 0] for it in (leader, follower)], [len(batch)] * 2, "the sizes")
        equal([(BYTES_IN, topic, None) in it for it in (leader, follower)], [True, False], "who reports the topic's rate")
        check(all([leader[REPLICATION_OUT, None, None], leader[FOLLOWER_RATE, None, None], follower[REPLICATION_IN, None, None]]), leader, follower)
        cluster.move_leader(topic, 0, 2)
        reports.next(1, lambda it: (BYTES_IN, topic, None) not in it)
        wait_until(lambda: cluster[1].wire().fetch(topic, 0, 0)[4], "a fetch from the follower")
        reports.next(1, lambda it: (BYTES_OUT, topic, None) in it)
    test.prove("the leader reports a topic's rates until it loses the leadership, and both replicas report their sizes and replication")
