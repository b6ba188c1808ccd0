"""Cruise Control itself, which samples a cluster of weir brokers and rebalances it under a replication throttle."""

import contextlib
import json
import subprocess
import time
import urllib.parse
import urllib.request

import pytest

from weirtest import brokers, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import WAIT, Skipped, check, equal, wait_until

pytestmark = [pytest.mark.jvm, pytest.mark.full]

HOME = brokers.INTEROP / "cruise-control"
PACKAGE = "com.linkedin.kafka.cruisecontrol"
BROKER = 4
RATES = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"]
PARTITIONS, BATCHES, BATCH_BYTES, BYTES_PER_SECOND = 8, 20, 50_000, 100_000
INTERVAL = {"cruise.control.metrics.reporter.metrics.reporting.interval.ms": 1000}
PROPERTIES = {
    "metric.reporters": f"{PACKAGE}.metricsreporter.CruiseControlMetricsReporter", **INTERVAL,
    "cruise.control.metrics.topic.auto.create": "true", "cruise.control.metrics.topic.num.partitions": 2,
    "cruise.control.metrics.topic.replication.factor": 1,
    # One response can exceed the throttle.
    "replica.fetch.max.bytes": BATCH_BYTES}


@contextlib.contextmanager
def cruise_control(test, cluster):
    """Runs Cruise Control, and yields a function that calls its REST API."""
    port, capacities, file = brokers.free_port(), test.scratch / "capacity.json", test.scratch / "cruise-control.properties"
    capacity = {"DISK": "100000", "CPU": "100", "NW_IN": "100000", "NW_OUT": "100000"}
    capacities.write_text(json.dumps({"brokerCapacities": [{"brokerId": "-1", "capacity": capacity}]}))
    settings = {
        "bootstrap.servers": cluster.bootstrap, "webserver.http.address": "127.0.0.1", "webserver.http.port": port,
        "webserver.request.maxBlockTimeMs": int(WAIT * 1000), "capacity.config.file": capacities,
        "sample.store.class": f"{PACKAGE}.monitor.sampling.NoopSampleStore", **INTERVAL,
        **dict.fromkeys(["default.goals", "hard.goals", "anomaly.detection.goals"], f"{PACKAGE}.analyzer.goals.ReplicaDistributionGoal"),
        **dict.fromkeys(["metric.sampling.interval.ms", "metadata.max.age.ms", "monitor.state.update.interval.ms"], 3000),
        **dict.fromkeys(["partition.metrics.window.ms", "broker.metrics.window.ms"], 6000),
        **dict.fromkeys(["min.samples.per.partition.metrics.window", "min.samples.per.broker.metrics.window"], 1)}
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))

    def call(method, endpoint, **parameters):
        url = f"http://127.0.0.1:{port}/kafkacruisecontrol/{endpoint}?json=true&{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=2 * WAIT) as response:
            return json.load(response)

    def has_samples():
        check(process.poll() is None, "Cruise Control has exited:", log.read_text()[-3000:])
        with contextlib.suppress(OSError):
            return call("GET", "state", substates="analyzer")["AnalyzerState"]["readyGoals"]

    log = test.scratch / "cruise-control.log"
    command = ["java", "-Xmx256m", *brokers.QUICK, "-cp", f"{HOME}/classes:{HOME}/libs/*", f"{PACKAGE}.KafkaCruiseControlMain", file]
    with log.open("w") as out, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, cwd=test.scratch) as process:
        try:
            wait_until(has_samples, "Cruise Control has enough samples", 4 * WAIT, 1)
            yield call
        finally:
            process.kill()


def throttles(clients):
    def described(node_id, client):
        response = client.call("DescribeConfigs", resources=[{"type": BROKER, "name": str(node_id), "keys": RATES}], synonyms=False)
        return response["resources"][0]["configs"]
    return [it["value"] for node_id, client in clients.items() for it in described(node_id, client)]


@pytest.mark.seconds(90)
def test_a_throttled_rebalance(test):
    if not (HOME / "classes").exists():
        raise Skipped("Cruise Control is missing: run tests/deploy/setup_cruise_control.sh")
    with Cluster(test, [WEIR, WEIR], properties=PROPERTIES) as cluster:
        topic, batch = cluster.create_topic([[1]] * PARTITIONS), wire.batch([b"x" * BATCH_BYTES])
        clients = {node.id: node.wire() for node in cluster.brokers.values()}
        equal({clients[1].produce(topic, index, batch)[0] for index in range(PARTITIONS) for _ in range(BATCHES)}, {0}, "Produce")
        with cruise_control(test, cluster) as call:
            proposal = call("POST", "rebalance", dryrun="false", replication_throttle=BYTES_PER_SECOND, excluded_topics="__.*")
            moves = proposal["summary"]["numReplicaMovements"]
            check(moves >= 3, proposal["summary"])
            wait_until(lambda: throttles(clients) == [str(BYTES_PER_SECOND)] * 4, "Cruise Control sets the throttles")
            began = time.monotonic()
            placed = cluster.wait_partitions([topic], lambda it: sum(p["replicas"] == [2] for p in it.values()) == moves, "the moves", 4 * WAIT)
            seconds, moved_bytes = time.monotonic() - began, moves * BATCHES * len(batch)
            # The throttle allows a burst of the ten seconds over which it measures.
            check(seconds > moved_bytes / BYTES_PER_SECOND / 2, f"{moved_bytes} bytes moved in {seconds:.1f} s")
            wait_until(lambda: call("GET", "state", substates="executor")["ExecutorState"]["state"] == "NO_TASK_IN_PROGRESS", "the end", WAIT, 1)
            equal(throttles(clients), [], "the throttles afterwards")
        for (_, index), partition in placed.items():
            equal(clients[partition["leader"]].produce(topic, index, batch), (0, BATCHES), f"the next offset of partition {index}")
    test.prove(f"Cruise Control moved {moves} replicas with {moved_bytes} bytes in {seconds:.0f} s, and removed its throttles")
