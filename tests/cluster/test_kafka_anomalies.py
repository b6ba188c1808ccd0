"""Anomalies of Apache Kafka and librdkafka that the randomized tests found, each reduced to its cause."""

import threading

import pytest
from confluent_kafka import KafkaException, Producer

from cluster.test_coordinators import ONE_PARTITION, TRANSACTIONS
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster
from weirtest.kit import WAIT, equal, wait_until
from weirtest.kit import Test as Context
from weirtest.logins import weir
from weirtest.session import Session
from weirtest.weir import read_all

pytestmark = [pytest.mark.jvm, pytest.mark.full, pytest.mark.seconds(30)]


@pytest.mark.parametrize("kind, version", [(WEIR, KAFKA_4), (JVM, KAFKA_3), (JVM, KAFKA_4)])
def test_an_abort_while_a_partition_has_no_leader(test: Context, kind: str, version: str) -> None:
    with Cluster(test, [kind, kind], version, properties=ONE_PARTITION, short_sessions=True) as cluster:
        cluster.create_topic([[1]], {"cleanup.policy": "compact"}, TRANSACTIONS)
        topic, session = cluster.create_topic([[2]]), Session(cluster[1], "id")

        def write(value: bytes) -> None:
            wait_until(lambda: session.add(topic) == 0, "the partition in the transaction")
            response = cluster.wait_leader(topic).wire().call("Produce", **session.produce_fields(topic, value))
            equal(response["topics"][0]["partitions"][0]["error"], 0, "Produce")
            session.sequences[topic, 0] = 1

        write(b"aborted")
        cluster[2].stop()
        cluster.wait_partition(topic, 0, lambda it: it["leader"] == -1, "no leader")
        equal(session.end(commit=False), 0, "the abort")
        cluster[2].start()
        write(b"committed")
        equal(session.end(commit=True), 0, "the commit")
        values = [value for _, value in wait_until(lambda: read_all(cluster, topic, committed=True), "committed records")]
        equal(values, [b"aborted", b"committed"] if (kind, version) == (JVM, KAFKA_4) else [b"committed"], "read_committed")
        test.prove(f"with {kind} brokers, read_committed returns {values}")


@pytest.mark.parametrize("change", ["min.insync.replicas", "eligible.leader.replicas.version"])
def test_a_change_leaves_a_partition_without_a_leader(test: Context, change: str) -> None:
    is_upgrade = change.endswith("version")
    with Cluster(test, [JVM], features={change: 0} if is_upgrade else None, short_sessions=True) as cluster:
        topic, other = (cluster.create_topic([[1]], {"min.insync.replicas": 2}) for _ in range(2))
        cluster[1].kill()
        cluster.start(cluster.add_broker(JVM).id)
        cluster.wait_partition(other, 0, lambda it: it["leader"] == -1, "no leader")
        if is_upgrade:
            weir("features", "-b", cluster[2].bootstrap, "--upgrade", "--feature", f"{change}=1")
        else:
            cluster.alter(topic, {change: 1})
        cluster[1].start()
        cluster.create_topic([[1]])
        equal([cluster.wait_partition(it)["leader"] for it in (topic, other)], [-1, -1 if is_upgrade else 1], "the leaders")
        equal(cluster.elect(topic, unclean=True), [], "the unclean election")
        cluster.wait_leader(topic)
        test.prove(f"after a change of {change}, the last leader returns and needs an unclean election")


def test_a_deleted_topic_keeps_a_broker_from_registering(test: Context) -> None:
    """ClearElrRecord leaves the broker in the controller's index of eligible leader replicas, and so does the deletion."""
    with Cluster(test, [JVM, JVM], short_sessions=True) as cluster:
        topic, controller = cluster.create_topic([[2, 1]], {"min.insync.replicas": 2}), cluster.controller()
        cluster[1].kill()
        cluster.wait_isr(topic, 0, [2])
        cluster.alter(topic, {"min.insync.replicas": 1})
        cluster.delete_topic(topic)
        cluster[1].launch()
        wait_until(lambda: controller.log.read_text().count("existed in isrMembers") > 3, "failed registrations")
        cluster[1].kill()
        test.prove("each registration after an unclean shutdown makes the controller resign")


def test_librdkafka_holds_an_abort_for_its_whole_timeout(test: Context) -> None:
    """abort_transaction discards the queued records once. A record in flight that fails later returns to the queue, and is never sent."""
    with Cluster(test, [JVM], properties=ONE_PARTITION, witness=True) as cluster:
        cluster.create_topic([[1]], {"cleanup.policy": "compact"}, TRANSACTIONS)
        topic = cluster.create_topic([[1]])
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "id", "socket.timeout.ms": 3000, "log_level": 0})
        producer.init_transactions(WAIT)
        producer.begin_transaction()
        producer.produce(topic, b"first")
        equal(producer.flush(WAIT), 0, "records left")
        cluster[1].pause()
        producer.produce(topic, b"in flight")
        wait_until(lambda: any(it.api == 0 for it in cluster.witness.pending()), "a pending Produce")
        threading.Timer(6, cluster[1].resume).start()
        with pytest.raises(KafkaException, match="1 message.s. remaining"):
            producer.abort_transaction(20)
        equal(cluster.witness.pending(), [], "requests that the broker has not answered")
        producer.abort_transaction(10)
        test.prove("the broker is back after 6 s, the call fails after 20 s, and the next call aborts the transaction")
