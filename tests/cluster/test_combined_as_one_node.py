"""A combined node is one node to its operator: discovery, certificate rotation, the audit log and metrics cover its controller."""

import fcntl
import os
import shutil
import signal
import socket
import ssl
import threading
import time

import pytest

from install.program import run
from weirtest import brokers, jvm, plugins
from weirtest.certificates import DAY, Authority
from weirtest.cluster import KAFKA_3, KAFKA_4, WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import QUICK

pytestmark = pytest.mark.jvm

ALONE = {"kafka.controller.enable": "true"}
BOOTSTRAP = "controller.quorum.bootstrap.servers"
ACTIVE = "kafka_controller_kafkacontroller_activecontrollercount"
STALE, EXPIRY = (f'weir_tls_{name}{{listener="CONTROLLER"}}' for name in ("reload_failed", "certificate_expiry_timestamp_seconds"))
VERSIONS = [KAFKA_4, pytest.param(KAFKA_3, marks=pytest.mark.full)]


def replace(path, text):
    path.with_suffix(".next").write_text(text)
    path.with_suffix(".next").replace(path)


@pytest.mark.seconds(15)
@pytest.mark.parametrize("version", VERSIONS)
def test_certificates_denials_and_metrics_of_the_controller(test, version):
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    with Cluster(test, [WEIR], version, 0, properties=ALONE | acls, security="SSL", short_sessions=True) as cluster:
        node, client = cluster[1], ssl.create_default_context(cafile=cluster.authority.certificate)
        client.load_cert_chain(cluster.identity.pem)

        def is_served(identity):
            with client.wrap_socket(socket.create_connection(("127.0.0.1", node.ports["CONTROLLER"])), server_hostname="localhost") as tls:
                return tls.getpeercert(True) == ssl.PEM_cert_to_DER_cert(identity.certificate.read_text())
        renewed, expired = (cluster.authority.issue(name, "/CN=node", days=days) for name, days in (("renewed", (-1, 30)), ("expired", (-9, -1))))
        for unusable in ("", expired.pem.read_text(), expired.key.read_text() + renewed.certificate.read_text()):
            replace(cluster.identity.pem, unusable)
            check(is_served(cluster.identity), "an empty, expired or mismatched key store replaced a good one")
        node.said_soon("keeping the previous TLS configuration of the controller")
        wait_until(lambda: node.metrics().get(STALE) == "1", "the failed reload is a metric")
        replace(cluster.identity.pem, renewed.pem.read_text())
        check(is_served(renewed), "the controller keeps its old certificate")
        wait_until(lambda: node.metrics().get(STALE) == "0", "the reload is a metric")
        equal(round((float(node.metrics()[EXPIRY]) - time.time()) / DAY), 30, "the days until the certificate expires")

        run(test, "acl", "-b", node.bootstrap, "--add", "--deny-principal", "User:ANONYMOUS", "--operation", "All", "--topic", "secret")
        broker = node.wire()
        wait_until(lambda: broker.alter("secret", {"retention.ms": 1})[0] == 29, "a denial")
        node.said_soon('weir::audit: access denied principal="User:ANONYMOUS" host=127.0.0.1 api=IncrementalAlterConfigs operation=AlterConfigs '
                       'resource_type=Topic resource="secret"')
        equal(node.metric("weir_authorization_denials_total"), 1, "the denials")

        cluster.create_topic([[1], [1]])
        expected = {ACTIVE: "1", "kafka_controller_kafkacontroller_globalpartitioncount": "2", "kafka_controller_kafkacontroller_activebrokercount": "1",
                    "kafka_controller_kafkacontroller_offlinepartitionscount": "0", "kafka_controller_controllerstats_uncleanleaderelections_total": "0",
                    'kafka_server_raftmetrics_current_state{current_state="leader"}': "1", "kafka_server_raft_metrics_current_leader": "1"}
        wait_until(lambda: expected.items() <= node.metrics().items(), lambda: f"{expected}, not { {it: node.metrics().get(it) for it in expected} }")
        check('kafka_controller_controllereventmanager_eventqueuetimems{quantile="0.99"}' in node.metrics(), "the queue times are missing")
        equal(node.metric("weir_child_restarts_total"), 0, "restarts")
        os.kill(node.children()[0], signal.SIGKILL)
        wait_until(lambda: node.metric(ACTIVE) == 0, "a dead controller is not the active one")
        test.prove(f"on the jars of {version}: the controller follows its key store, and its denials and metrics are the node's")


@pytest.mark.seconds(15)
def test_a_node_starts_with_a_dead_bootstrap_server_a_held_lock_and_jmx_ports(test):
    ports = [brokers.free_port() for _ in range(2)]
    shared, own = (" ".join(f"-Dcom.sun.management.jmxremote.{it}" for it in
                            (f"port={port}", f"rmi.port={port}", "host=127.0.0.1", "authenticate=false", "ssl=false")) for port in ports)
    properties = {**ALONE, **QUICK, **plugins.Faulty(test.scratch / "store", KAFKA_4).properties(), BOOTSTRAP: f"127.0.0.1:{brokers.free_port()}",
                  "kafka.jvm.options": f"{shared} -Dcom.sun.management.jmxremote.local.port={brokers.free_port()}",
                  "remote.log.storage.plugin.jvm.options": own}

    def hold_lock(cluster):
        """As the controller of a killed weir does."""
        lock = open(cluster[1].data / ".lock", "w")  # noqa: SIM115
        fcntl.lockf(lock, fcntl.LOCK_EX)
        threading.Timer(1.5, lock.close).start()
    with Cluster(test, [WEIR], controllers=0, properties=properties, dynamic_quorum=True, prepare=hold_lock) as cluster:
        cluster.create_topic([[1]])
        for port in ports:
            socket.create_connection(("127.0.0.1", port)).close()
        equal((len(jvm.children(cluster[1].pid)), cluster[1].metric("weir_child_restarts_total")), (2, 0), "children and restarts")
        test.prove("the broker finds its own controller, and each child has a JMX port of its own")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_voters_find_each_other_without_the_bootstrap_server_and_follow_a_new_authority(test):
    with Cluster(test, controllers=0, properties=ALONE, controller_properties={"broker.session.timeout.ms": 9000}, dynamic_quorum=True,
                 security="SSL") as cluster:
        # Node 3 keeps running, so its connections to node 2 need the new stores too.
        authority = Authority(test.scratch, "next")
        shutil.copy(authority.issue("node").pem, cluster.identity.pem)
        shutil.copy(authority.certificate, cluster.authority.certificate)
        cluster[1].stop()
        cluster[2].stop()
        cluster[2].properties[BOOTSTRAP] = cluster[1].addresses["CONTROLLER"]
        cluster[2].start()
        cluster.create_topic([[2, 3]])
        wait_until(lambda: cluster[2].metric(ACTIVE) + cluster[3].metric(ACTIVE) == 1, "one active controller in the metrics")
        equal(cluster[3].metric("weir_child_restarts_total"), 0, "restarts of the remaining controller")
        test.prove("with its only bootstrap server down, a voter restarts and forms a majority over TLS of a new authority")
