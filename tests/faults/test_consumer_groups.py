"""Consumer groups (KIP-848) across kill -9, a swap with Apache Kafka, and changes of the feature level."""

import threading

import pytest

from faults.test_swap import Hands
from weirtest import brokers, wire
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir, admin, features, topic_of

LONG_SESSIONS = {"group.consumer.max.session.timeout.ms": "600000", "group.consumer.session.timeout.ms": "600000"}
CONSUMER = {"group.protocol": "consumer"}
CLASSIC = {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 200,
           "session.timeout.ms": 600000, "max.poll.interval.ms": 600000}


class Member(threading.Thread):
    """A librdkafka consumer of the group `live`."""

    def __init__(self, server, topic, properties):
        from confluent_kafka import Consumer
        super().__init__(daemon=True)
        self.owned, self.lost, self.read, self.errors, self.is_closing = set(), [], [], [], False
        self.consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "live", "auto.offset.reset": "earliest",
                                  "reconnect.backoff.max.ms": 500, "log_level": 0, **properties})
        self.consumer.subscribe([topic], on_assign=lambda _, some: self.owned.update(p.partition for p in some),
                                on_revoke=lambda _, some: self.owned.difference_update(p.partition for p in some),
                                on_lost=lambda _, some: self.lost.extend(some))
        self.start()

    def run(self):
        while not self.is_closing:
            if (message := self.consumer.poll(0.1)) is None:
                continue
            if message.error():
                self.errors.append(message.error())
            else:
                self.read.append((message.partition(), message.offset()))
        self.consumer.close()

    def close(self):
        self.is_closing = True
        self.join()
        equal(self.lost, [], "partitions lost")


def balanced(members):
    wait_until(lambda: all(m.owned for m in members) and sorted(p for m in members for p in set(m.owned)) == list(range(6)),
               lambda: f"disjoint and complete assignments: {[(m.owned, m.lost, m.errors) for m in members]}")


@pytest.mark.seconds(45)
@pytest.mark.jvm
def test_kill_9_and_a_swap_with_kafka_4_4_0_under_a_live_group(test):
    """Members of both protocols stay in their group while one server after another takes the directory."""
    from confluent_kafka import Producer
    kinds = ["weir", "kafka-4.4.0", "weir"]
    # The default heartbeat interval, which is also librdkafka's timeout for a heartbeat. A JVM that has just started takes longer
    # than a short one, and a member that misses the responses is fenced or never learns its new assignment.
    hands = Hands(test, "weir", properties=LONG_SESSIONS, ports=(brokers.free_port(), brokers.free_port()))
    server = hands.broker
    topic = topic_of(test, server, partitions=6)
    stay = [Member(server, topic, CLASSIC)]
    balanced(stay)
    stay += [Member(server, topic, {**CONSUMER, "group.instance.id": "static"}), Member(server, f"^{topic[:-1]}.", CONSUMER)]
    everyone = [*stay, Member(server, topic, CONSUMER)]
    producer = Producer({"bootstrap.servers": server.bootstrap, "reconnect.backoff.max.ms": 500, "log_level": 0})
    for turn, kind in enumerate(kinds):
        balanced([*stay, everyone[-1]])
        if server.kind == "weir":
            server.kill()
        server = hands.take(kind)
        # A new member gets partitions only if every other one is known and gives some up.
        everyone.append(Member(server, topic, CONSUMER))
        balanced([*stay, *everyone[-2:]])
        everyone[-2].close()
        balanced([*stay, everyone[-1]])
        for partition in range(6):
            producer.produce(topic, b"v", partition=partition)
        equal(producer.flush(120), 0, "records not sent")
        expected = {(partition, offset) for partition in range(6) for offset in range(turn + 1)}
        wait_until(lambda want=expected: {record for m in everyone for record in m.read} >= want, f"the records on {kind}")
    for member in [everyone[-1], *stay]:
        member.close()
    test.prove(f"weir, {', '.join(kinds)}: a classic, a static, a regex and a temporary member stay in their group and lose "
               "no partition")


@pytest.mark.seconds(8)
def test_an_existing_directory_keeps_its_feature_levels(test):
    data = test.scratch / "data"
    equal(Weir(test, "old", data=data, overrides={"log.dirs.format.release": "3.9"}).stop(), 0, "exit code")
    server = Weir(test, data=data, overrides=LONG_SESSIONS)
    equal(features(server, "--describe")["group.version"], 0, "group.version")
    topic = topic_of(test, server, partitions=6)
    refused = Member(server, topic, CONSUMER)
    wait_until(lambda: refused.errors, "an error")
    refused.close()
    features(server, "--upgrade", "--feature", "group.version=1")
    member = Member(server, topic, CONSUMER)
    balanced([member])
    equal(server.metrics()['kafka_server_group_coordinator_metrics_group_count{protocol="consumer"}'], "1", "groups")
    member.close()
    test.prove("the consumer protocol is refused until `weir features` raises group.version, then works without a restart")


@pytest.mark.seconds(30)
@pytest.mark.jvm
def test_back_to_kafka_3_9_2(test):
    hands = Hands(test, "weir", properties={**LONG_SESSIONS, "log.dirs.format.release": "4.0"})
    server = hands.broker
    topic = topic_of(test, server, partitions=6)
    member = Member(server, topic, CONSUMER)
    balanced([member])
    member.close()
    wait_until(lambda: server.wire().commit("live", topic, 0, 7) == 0, "a commit to the empty group")
    enabled = [name for name, level in features(server, "--describe").items() if level and name != "metadata.version"]
    check("group.version" in enabled, enabled)
    features(server, "--downgrade", *(f"--feature={name}=0" for name in enabled))
    server = hands.take("kafka-3.9.2")
    check(topic in admin(server).list_topics(timeout=60).topics, "the topic is lost")
    wait_until(lambda: wire.Wire(server.bootstrap).committed("live", topic, 0) == (0, 7), "the commit on Kafka")
    test.prove("with the features lowered to 0, Kafka 3.9.2 opens a directory that had a consumer group, and has its offsets")
