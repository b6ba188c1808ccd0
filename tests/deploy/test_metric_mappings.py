"""The shipped mappings to the metric names of Bitnami's exporter and of Datadog, and the takeover check that names them."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from operate.monitoring import SHIPPED, Prometheus, total
from weirtest import brokers, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

BITNAMI, DATADOG = SHIPPED / "bitnami-rules.yml", SHIPPED / "datadog-openmetrics.yaml"
RECORDED = set(re.findall(r"record: (\S+)", BITNAMI.read_text()))
OF_MEMBERS = {name for name in RECORDED if "replicationbytes" in name or "replicafetcher" in name}
BATCH = wire.batch([b"a", b"b", b"c"])
HOLD_LOCK = "import fcntl, sys; file = open(sys.argv[1], 'w'); fcntl.lockf(file, fcntl.LOCK_EX); print(flush=True); sys.stdin.read()"


def use(server, topic):
    client = server.wire()
    equal([client.produce(topic, 0, BATCH)[0] for _ in range(2)], [0, 0], "Produce")
    equal(client.fetch(topic, 0, 0)[0], 0, "Fetch")
    client.call("Metadata", topics=None, create=False, authorized=False)
    return client


def wait_recorded(prometheus, names):
    def missing():
        return sorted(names - set(prometheus.api("label/__name__/values")))
    wait_until(lambda: not missing(), lambda: f"every rule records a series, also {missing()}")


def values(prometheus, name):
    """The series of a query, each as its own labels and its value."""
    found = prometheus.query(f"kafka_{name}")
    return [({k: v for k, v in it["metric"].items() if k not in ("__name__", "job", "instance")}, float(it["value"][1])) for it in found]


@pytest.mark.external
def test_prometheus_records_the_names_of_bitnamis_exporter(test):
    server = Weir(test)
    equal(server.wire().create_topic("a.b"), 0, "CreateTopics")
    client = use(server, "a.b")
    wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", "a.b", 0, 1) == 0, "a commit")
    with Prometheus(test, server, BITNAMI) as prometheus:
        wait_recorded(prometheus, RECORDED - OF_MEMBERS)
        for name, expected in {
            "server_replicamanager_total_underreplicatedpartitions_value": [({}, 0)],
            "controller_kafkacontroller_activecontrollercount_value": [({}, 1)],
            "server_brokertopicmetrics_total_messagesinpersec_count": [({}, 7)],
            'server_brokertopicmetrics_messagesinpersec_count{topic="__consumer_offsets"}': [({"topic": "__consumer_offsets"}, 1)],
            'server_brokertopicmetrics_bytesinpersec_count{topic!="__consumer_offsets"}': [({"topic": "a.b"}, 2 * len(BATCH))],
            'network_requestmetrics_errorspersec_count{request=~"Produce.*"}': [({"request": "Produce, error=NONE"}, 2)],
            "server_delayedoperationpurgatory_purgatorysize_fetch_value": [({}, 0)],
        }.items():
            equal(values(prometheus, name), expected, name)
        use(server, "a.b")
        wait_until(lambda: values(prometheus, "server_brokertopicmetrics_total_bytesinpersec_oneminuterate")[0][1] > 0, "the rate rises")
    test.prove("the rules record their series with Bitnami's labels; a commit counts as a record of __consumer_offsets")


@pytest.mark.full
@pytest.mark.jvm
def test_prometheus_records_bitnamis_names_for_replication(test):
    with Cluster(test, [WEIR]) as cluster, Prometheus(test, cluster[1], BITNAMI) as prometheus:
        wait_recorded(prometheus, OF_MEMBERS)
        equal(values(prometheus, "server_replicafetchermanager_maxlag_value"), [({"client_id": "Replica"}, 0)], "the lag")
    test.prove(f"the {len(OF_MEMBERS)} rules that need a cluster member record a series")


@pytest.mark.full
@pytest.mark.jvm
def test_datadogs_check_submits_the_names_of_its_kafka_integration(test):
    python = brokers.INTEROP / "datadog" / "bin" / "python"
    check(python.exists(), f"{python} is missing: run tests/deploy/setup_datadog.sh")

    def submitted(server):
        script = Path(__file__).with_name("datadog_check.py")
        return json.loads(test.run(python, "-P", script, DATADOG, f"http://{server.http}/metrics"))
    with Cluster(test, [WEIR, WEIR]) as cluster:
        topic = cluster.create_topic([[1, 2]])
        use(cluster[1], topic)
        member = submitted(cluster[1])
        mean = total(cluster[1], "kafka_network_requestmetrics_totaltimems_mean", request="Produce")
    # A member lacks some metrics of the controller, which a standalone server has.
    found = submitted(Weir(test)) | member
    names = re.findall(r"- kafka_\w+: (?:\{name: )?([\w.]+)", DATADOG.read_text())
    equal(sorted(found), sorted(f"kafka.{name}" for name in names), "the metrics")
    equal([name for name, series in found.items() if len(series) != 1], [], "metrics with several series")
    for name, (kind, value, tags) in {
        "net.bytes_in.rate": ("rate", 2 * len(BATCH), []),
        "topic.messages_in.rate": ("rate", 6, [f"topic:{topic}"]),
        "request.produce.time.avg": ("gauge", mean, []),
        "replication.leader_count": ("gauge", 1, []),
        "replication.under_replicated_partitions": ("gauge", 0, []),
    }.items():
        equal(found[f"kafka.{name}"], [{"type": kind, "value": value, "tags": tags}], name)
    equal([found[f"kafka.request.{name}.rate"][0]["value"] for name in ("produce", "fetch_consumer")], [2, 1], "the counts of requests")
    check(mean > 0, "the mean time of Produce is", mean)
    test.prove(f"Datadog's check submits all {len(names)} metrics, each with one series")


def test_the_takeover_check_names_the_mapping_that_the_node_needs(test):
    server = Weir(test)
    server.stop()
    checks = test.scratch / "conf.d"
    (test.scratch / "bitnami.yml").write_text("rules:\n- name: kafka_server_$1_total_$2_$3\n")
    (test.scratch / "other.yml").write_text("rules:\n- name: kafka_server_$1_$2\n")

    def named(*arguments, **variables):
        """The mappings that are named while a process with these arguments and variables locks the directory."""
        with subprocess.Popen([sys.executable, "-c", HOLD_LOCK, server.data / ".lock", *arguments], stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, cwd=test.scratch, env=variables) as holder:
            holder.stdout.readline()
            out = test.run(brokers.BINARY, "plan", "--takeover", "--format", "json", server.dir / "server.properties", env={"DD_CONFD_PATH": str(checks)})
        check("canary" not in out, out)
        found = re.findall(r"share/weir/monitoring/([\w.-]+)", out)
        check(all((SHIPPED / name).exists() for name in found), found)
        return found
    agent = "-javaagent:/opt/jmx_prometheus_javaagent.jar="
    os.mkfifo(test.scratch / "pipe")
    equal(named(), [], "without a sign")
    equal(named(f"{agent}7071:pipe"), [], "with rules that are not a file")
    equal(named(BITNAMI_APP_NAME="canary"), [BITNAMI.name], "in Bitnami's image")
    equal(named(f"{agent}127.0.0.1:7071:bitnami.yml"), [BITNAMI.name], "with Bitnami's rules")
    equal(named(f"{agent}7071:{test.scratch}/other.yml", BITNAMI_APP_NAME="kafka"), [], "with other rules in Bitnami's image")
    equal(named("-javaagent:/opt/dd-java-agent.jar"), [DATADOG.name], "with Datadog's Java agent")
    equal(named(DD_AGENT_HOST="canary", BITNAMI_APP_NAME="kafka"), [BITNAMI.name, DATADOG.name], "with both")
    (checks / "kafka.d").mkdir(parents=True)
    (checks / "kafka.d" / "conf.yaml.example").touch()
    equal(named(), [], "with Datadog's example only")
    (checks / "kafka.d" / "conf.yaml").touch()
    equal(named(), [DATADOG.name], "with Datadog's Kafka check")
    test.prove("the node's arguments, variables and files select the mapping, and no value is printed")
