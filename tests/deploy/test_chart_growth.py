"""The chart's cluster after its installation: an upgrade from each release, more brokers, a lost volume, and fewer brokers."""

import json
import os
import re
import shutil

import pytest

from deploy.chart import RELEASED_CHARTS, arguments
from deploy.test_chart_pods import BUSY_MACHINE, NAMESPACE, PARTITIONS, PASSWORDS, installed
from install.program import contains
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.podman import image

pytestmark = [pytest.mark.root, pytest.mark.jvm, pytest.mark.full, pytest.mark.timeout(1800)]
ZONE = "topology.kubernetes.io/zone"
CLIENT = """security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=/etc/weir/tls/ca.crt
sasl.mechanism=SCRAM-SHA-256
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="admin" password="secret";
"""


@pytest.mark.seconds(300)
@pytest.mark.parametrize("released", RELEASED_CHARTS, ids=lambda it: it.stem)
def test_a_released_cluster_is_upgraded_grows_loses_a_volume_and_shrinks_under_load(test, released):
    with installed(test, chart=released, image=image("jvm"), replicas=3, memory="1Gi", config=BUSY_MACHINE) as release:
        pods, api = release.pods, release.api
        old = [pods.wait_ready(NAMESPACE, f"weir-{it}") for it in range(3)]
        admin = release.admin(log_level=0)
        producer = release.start_load(admin, 3)
        producer.grows()

        def tool(name, *words, stdin=""):
            pod = pods.get(NAMESPACE, "weir-1")
            pod.exec("tee", "/tmp/client", stdin=CLIENT)
            pod.exec("tee", "/tmp/input", stdin=stdin)
            done = pod.exec("kafka-run-class", f"org.apache.kafka.tools.{name}", *words, "--bootstrap-server", release.bootstrap,
                            "--command-config", "/tmp/client")
            equal(done.returncode, 0, done.stdout + done.stderr)

        def wait_in_sync(ids):
            def is_in_sync():
                partitions = admin.list_topics("load", timeout=WAIT).topics["load"].partitions.values()
                return [(sorted(it.replicas), sorted(it.isrs)) for it in partitions] == [(ids, ids)] * PARTITIONS
            wait_until(is_in_sync, f"all replicas are in sync on {ids}", pause=1)
            producer.grows()

        def move(ids):
            partitions = [{"topic": "load", "partition": it, "replicas": ids[it % 3:] + ids[:it % 3]} for it in range(PARTITIONS)]
            tool("reassign.ReassignPartitionsCommand", "--execute", "--reassignment-json-file", "/tmp/input",
                 stdin=json.dumps({"version": 1, "partitions": partitions}))
            wait_in_sync(ids)

        def lose_volume(pod):
            pods.podman("kill", pod.container)
            pods.wait_exit(NAMESPACE, pod.name)
            for it in pod.volumes["data"].iterdir():
                (shutil.rmtree if it.is_dir() else os.unlink)(it)
            api.call("DELETE", pod.path)

        api.create({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node", "labels": {ZONE: "a"}, "annotations": {ZONE: "wrong"}}})
        api.secret(NAMESPACE, "users", PASSWORDS | {"admin": "secret"})
        release.helm("upgrade", rackLabel=ZONE, config=BUSY_MACHINE | {"log.dirs.auto.format": False},
                     sasl={"secretName": "users", "mechanisms": ["PLAIN", "SCRAM-SHA-256"]})
        voters = [pods.wait_ready(NAMESPACE, it.name, after=it) for it in reversed(old)][::-1]

        api.call("PATCH", api.path("v1", "Node", name="node"), {"metadata": {"labels": {ZONE: "b"}}})
        release.helm("upgrade", brokers=2)
        added = [pods.wait_ready(NAMESPACE, f"weir-{it}") for it in (3, 4)]
        equal([it.exec("pgrep", "java").returncode for it in voters + added], [0, 0, 0, 1, 1], "pgrep's exit codes for a JVM")
        move([0, 3, 4])
        equal({it.id: it.rack for it in admin.describe_cluster().result(WAIT).nodes}, dict(enumerate("aaabb")), "the racks")

        lose_volume(voters[0])
        refused = pods.wait_exit(NAMESPACE, "weir-0", after=voters[0])
        release.helm("upgrade", formatVolume=re.search(r"formatVolume=([\w-]+)", refused.logs())[1])
        api.call("DELETE", refused.path)
        pods.wait_ready(NAMESPACE, "weir-0", after=refused)
        wait_in_sync([0, 3, 4])
        lose_volume(added[1])
        added[1] = pods.wait_ready(NAMESPACE, "weir-4", after=added[1])
        wait_in_sync([0, 3, 4])

        hook = "weir-removed-brokers-must-have-no-replicas"
        done = api.helm(*arguments(test, "upgrade", NAMESPACE, release.values | {"brokers": 0}), ok=False)
        check(done.returncode and hook in done.stderr, done.stderr or "brokers with replicas are removed")
        contains(pods.get(NAMESPACE, hook).logs(), f"broker 3 has {PARTITIONS} replicas; broker 4 has {PARTITIONS} replicas")
        move([0, 1, 2])
        equal([it.exit_code for it in added], [None, None], "the brokers' exit codes after the refusal")
        release.helm("upgrade", brokers=0)
        equal([pods.wait_exit(NAMESPACE, it.name).exit_code for it in added], [0, 0], "the removed brokers' exit codes")
        tool("ClusterTool", "unregister", "--id", "4")
        producer.grows()
        equal([it.exit_code for it in voters[1:]], [None, None], "the exit codes of the pods that had no reason to restart")
        count = release.verify(producer)

        lose_volume(last := pods.get(NAMESPACE, "weir-0"))
        contains(pods.wait_exit(NAMESPACE, "weir-0", after=last).logs(), "formatVolume=")
        test.prove(f"{count} records with acks=all survive; brokers with replicas are not removed; formatVolume applies to one volume")
