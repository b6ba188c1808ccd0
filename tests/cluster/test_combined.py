"""Nodes with both roles, on which weir runs Apache Kafka's controller. test_local_cluster.py has the short form."""

import ctypes
import json
import os
import shutil
import signal
import socket

import pytest

from install.program import contains, run
from weirtest import brokers, jvm, measure, server_log
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, MIB, WEIR, Cluster
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.load import MIN_ISR, Load

pytestmark = pytest.mark.jvm

# A session must outlast the election of a controller.
CONTROLLER = {**MIN_ISR, "broker.session.timeout.ms": 9000}
CLONE_NEWNET, CLONE_NEWUTS = 0x40000000, 0x04000000


def wait_healthy(test, bootstrap):
    done = run(test, "cluster", "wait-healthy", "-b", bootstrap, "--brokers", 3, "--timeout", 2000 * WAIT, "--format", "json")
    return json.loads(done.stdout)[0]


@pytest.mark.full
@pytest.mark.seconds(120)
@pytest.mark.parametrize("version", [KAFKA_3, KAFKA_4])
@pytest.mark.parametrize("quorum", ["static", "dynamic"])
def test_combined_nodes_are_swapped_and_swapped_back(test, version, quorum):
    with Cluster(test, [JVM] * 3, version, 0, properties=MIN_ISR, controller_properties=CONTROLLER, dynamic_quorum=quorum == "dynamic",
                 witness=True) as cluster:
        load, largest = Load(cluster), 0
        contains(run(test, "plan", "--takeover", cluster[1].file).stdout, "a broker that runs Kafka's controller")
        for kind in (WEIR, JVM):
            for node in cluster.brokers.values():
                largest = max([largest, *map(measure.rss_anon, node.children())])
                node.swap(kind)
                shown = wait_healthy(test, cluster.bootstrap)
                equal([it["software"] == "weir" for it in shown["brokers"]], [it.kind == WEIR for it in cluster.brokers.values()], "which are weir")
                wait_until(lambda: not cluster.elect(), "the preferred leaders")
                load.wait_for_progress(f"after the swap to {node}")
                cluster.witness.wait_answered(age_s=1)
        test.prove(f"{load.verify()}; {cluster.peaks()}, and {largest // MIB} MiB for a controller")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_weir_does_not_vote_and_restarts_its_controller(test):
    with Cluster(test, version=KAFKA_3, controllers=0, controller_properties=CONTROLLER, security="SASL_SSL") as cluster:
        topic, leader = cluster.create_topic([[1, 2, 3]]), cluster.controller()
        equal(cluster.quorum()["observers"], [], "the observers")
        followers = [pid for node in cluster.brokers.values() if node is not leader for pid in node.children()]
        for pid in followers:
            os.kill(pid, signal.SIGSTOP)
        # If the fetches of the three brokers counted, the leader would keep its majority.
        voters, cluster.voters = cluster.voters, {leader.id: leader}
        wait_until(lambda: not cluster.quorum(), "the leader resigns")
        cluster.voters = voters
        contains(run(test, "cluster", "wait-healthy", "-b", cluster.bootstrap, "--timeout", 1, code=3).stdout, "no active controller")
        for pid in followers:
            os.kill(pid, signal.SIGKILL)
        wait_healthy(test, cluster.bootstrap)
        equal(sum(node.metric("weir_child_restarts_total") for node in cluster.brokers.values()), 2, "restarts")
        # A clean shutdown deletes the lock file of the broker's log directory.
        os.kill(leader.children()[0], signal.SIGTERM)
        wait_until(lambda: leader.metric("weir_child_restarts_total") == 1, "the restart")
        wait_healthy(test, cluster.bootstrap)
        contains(run(test, "server", leader.file, code=1).stderr, "log.dirs")
        leader.kill()
        with socket.create_server(("127.0.0.1", leader.ports["CONTROLLER"])):
            contains(leader.start_fails(), "weir: Kafka's controller ended", "Address already in use")
        leader.start()
        cluster.wait_in_sync(topic)
        test.prove("over SASL_SSL: one controller and three brokers are no majority; killed controllers return; a taken port refuses startup")


@pytest.mark.seconds(90)
def test_a_node_that_has_lost_its_disk_votes_only_once_the_others_have_a_quorum(test):
    with Cluster(test, controllers=0, controller_properties=CONTROLLER) as cluster:
        topic, emptied = cluster.create_topic([[1, 2, 3]]), cluster[2]
        for node in emptied, cluster[1]:
            node.kill()
        # Until then, a leader may rightly report that it and node 1 have all committed records.
        wait_until(lambda: not cluster.quorum(), "the quorum has no leader")
        shutil.rmtree(emptied.data)
        properties = emptied.properties | {"cluster.id": jvm.CLUSTER_ID}
        emptied.properties = properties | {"initial.broker.registration.timeout.ms": 2000}
        contains(emptied.start_fails(), "could help to elect a controller", "node 1 at", "node 3 at")
        check(not (emptied.data / "meta.properties").exists(), "the directory was formatted")
        emptied.properties = properties
        cluster.start()
        cluster.wait_in_sync(topic)
        test.prove("with one other voter, the node stays unformatted; with both, it joins and copies its replica")


def apache(node):
    return {"CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw", **{f"KAFKA_{name}": value for name, value in {
        "NODE_ID": node + 1, "PROCESS_ROLES": "broker,controller", "CONTROLLER_QUORUM_VOTERS": ",".join(f"{n + 1}@localhost:9{n}93" for n in range(3)),
        "LISTENERS": f"PLAINTEXT://:9{node}94,CONTROLLER://:9{node}93,PLAINTEXT_HOST://:9{node}92",
        "ADVERTISED_LISTENERS": f"PLAINTEXT://localhost:9{node}94,PLAINTEXT_HOST://localhost:9{node}92",
        "LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
        "INTER_BROKER_LISTENER_NAME": "PLAINTEXT", "CONTROLLER_LISTENER_NAMES": "CONTROLLER", "LOG_DIRS": "logs", "GROUP_INITIAL_REBALANCE_DELAY_MS": 0,
        **{f"{it}_REPLICATION_FACTOR": 1 for it in ("OFFSETS_TOPIC", "TRANSACTION_STATE_LOG", "SHARE_COORDINATOR_STATE_TOPIC")},
        **{f"{it}_MIN_ISR": 1 for it in ("TRANSACTION_STATE_LOG", "SHARE_COORDINATOR_STATE_TOPIC")}}.items()}}


def bitnami(node):
    return {"KAFKA_KRAFT_CLUSTER_ID": "abcdefghijklmnopqrstuv", **{f"KAFKA_CFG_{name}": value for name, value in {
        "NODE_ID": node, "PROCESS_ROLES": "controller,broker", "CONTROLLER_QUORUM_VOTERS": ",".join(f"{n}@localhost:9{n}93" for n in range(3)),
        "LISTENERS": f"PLAINTEXT://:9{node}92,CONTROLLER://:9{node}93", "ADVERTISED_LISTENERS": f"PLAINTEXT://:9{node}92",
        "LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT", "CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "INTER_BROKER_LISTENER_NAME": "PLAINTEXT", "OFFSETS_TOPIC_REPLICATION_FACTOR": 3, "TRANSACTION_STATE_LOG_REPLICATION_FACTOR": 3,
        "TRANSACTION_STATE_LOG_MIN_ISR": 2}.items()}}


def bitnami_dynamic(node):
    return bitnami(node) | {
        "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "", "KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": ",".join(f"localhost:9{n}93" for n in range(3)),
        "KAFKA_INITIAL_CONTROLLERS": ",".join(f"{n}@localhost:9{n}93:{n}bcdefghijklmnopqrstuA" for n in range(3))}


@pytest.mark.full
@pytest.mark.root
@pytest.mark.seconds(30)
@pytest.mark.parametrize("environment, version", [(apache, KAFKA_4), (bitnami, KAFKA_3), (bitnami_dynamic, KAFKA_4)])
def test_a_compose_environment(test, environment, version):
    """The variables of the images' three-node examples. In a namespace that has only loopback, ports take the place of host names."""
    equal(ctypes.CDLL(None).unshare(CLONE_NEWNET | CLONE_NEWUTS), 0, "the result of unshare")
    socket.sethostname("localhost")
    test.run("ip", "link", "set", "lo", "up")
    for node in range(3):
        (home := test.scratch / f"node-{node}").mkdir()
        variables = {name: str(value) for name, value in environment(node).items()} | {"KAFKA_HTTP_LISTENER": "", "KAFKA_HOME": ""}
        contains(run(test, "server", env=variables, cwd=home, code=1).stderr, "kafka.libs", "KAFKA_HOME")
        variables["KAFKA_HOME"] = jvm.libs(version).parent
        test.spawn("env", "-C", home, *(f"{name}={value}" for name, value in variables.items()), brokers.BINARY, "server")
    check(all(0 < it["memory"]["used_bytes"] < it["memory"]["budget_bytes"] for it in wait_healthy(test, "localhost:9092")["brokers"]), "memory")
    run(test, "topic", "-b", "localhost:9092", "--create", "--topic", "t", "--replication-factor", 3)
    test.run(brokers.BINARY, "produce", "-b", "localhost:9192", "-t", "t", stdin="a\n")
    equal(run(test, "consume", "-b", "localhost:9292", "-t", "t", "--group", "g", "--from-beginning", "--max-messages", 1).stdout, "a\n", "records")
    equal([line for log in test.scratch.glob("err-*.log") for line in server_log.problems(log.read_text())], [], "errors")
    test.prove(f"three empty nodes form a cluster on the jars of {version}; without jars, startup says what to set")
