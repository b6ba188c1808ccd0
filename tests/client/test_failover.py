"""Three Apache Kafka brokers: follower fetching, and leaders and the group coordinator killed under load."""

import itertools
import subprocess
import threading
import time

import pytest
from confluent_kafka.admin import NewTopic

from client import peers
from client.lines import Record
from client.peers import OURS, RDKAFKA
from client.shared import KAFKA_4, KAFKA_PROPERTIES
from weirtest import brokers, history, jvm, kit

PARTITIONS = 6
PROPERTIES = {
    **KAFKA_PROPERTIES,
    "offsets.topic.replication.factor": 3,
    "min.insync.replicas": 2,
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    # A killed broker is fenced, and can register again, only when its session has expired.
    "broker.session.timeout.ms": 4000,
    "broker.heartbeat.interval.ms": 500,
    "replica.fetch.backoff.ms": 200,
}


@pytest.fixture
def metadata_home(scratch):
    with jvm.metadata_home(scratch) as directory:
        yield directory


def start_cluster(t, metadata_home):
    ports = {node: (brokers.free_port(), brokers.free_port()) for node in (1, 2, 3)}
    voters = ",".join(f"{node}@127.0.0.1:{controller}" for node, (_, controller) in ports.items())
    nodes = {node: brokers.Broker(KAFKA_4, t.scratch / f"broker-{node}",
                                  {**PROPERTIES, "node.id": node, "broker.rack": f"rack-{node}", "controller.quorum.voters": voters,
                                   "metadata.log.dir": metadata_home / f"metadata-{node}"},
                                  heap="512m", java_options=jvm.quick(KAFKA_4), ports=ports[node], wait=False) for node in ports}
    for broker in nodes.values():
        broker.wait_ready()
    t.bootstrap = ",".join(broker.bootstrap for broker in nodes.values())
    kit.wait_until(lambda: len(t.admin.list_topics(timeout=kit.WAIT).brokers) == 3, "three brokers")
    return nodes


def replicated_topic(t, assignment):
    name = t.name("replicated")
    t.admin.create_topics([NewTopic(name, len(assignment), replica_assignment=assignment)])[name].result(kit.WAIT)
    kit.wait_until(lambda: len(partitions_of(t, name)) == len(assignment), f"the partitions of {name}")
    return name


def partitions_of(t, topic):
    return list(t.admin.list_topics(topic, timeout=kit.WAIT).topics[topic].partitions.values())


def bytes_received(peer, broker):
    """What the peer's open connections have received from a broker, as the kernel counts it."""
    sockets = subprocess.run(["ss", "-tinpOH", "dst", broker.bootstrap], capture_output=True, text=True, check=True).stdout
    return sum(int(word.split(":")[1]) for line in sockets.splitlines() if f"pid={peer.process.pid}," in line
               for word in line.split() if word.startswith("bytes_received:"))


def follower_fetching(t, nodes):
    topic = replicated_topic(t, [[1, 2, 3]])
    producer, value = peers.producer(t, OURS, topic), bytes(10_000)
    consumer = peers.consumer(t, OURS, [topic], {"client.rack": "rack-3"})

    def transfer(count):
        total = len(producer.acked) + count
        producer.send([Record(int(time.time() * 1000), None, value)] * count)
        peers.wait_for([producer, consumer], lambda: len(producer.acked) == len(consumer.records) == total, f"{total} records")

    # The leader names a follower only once that follower has caught up.
    kit.wait_until(lambda: transfer(10) or bytes_received(consumer, nodes[3]) > 10 * len(value), "records from the follower")
    before = bytes_received(consumer, nodes[1])
    transfer(100)
    from_leader, from_follower = bytes_received(consumer, nodes[1]) - before, bytes_received(consumer, nodes[3])
    kit.check(from_leader < 10 * len(value) and from_follower > 100 * len(value), f"{from_leader} bytes from the leader, {from_follower} from rack-3")
    t.prove(f"with client.rack, {from_follower} bytes came from the follower in that rack and {from_leader} from the leader")
    return producer, consumer, transfer


class Feeder:
    """Sends numbered records at a steady rate, whether or not the producer can deliver them."""

    def __init__(self, producer):
        self.producer, self.sent, self.stopping = producer, 0, threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stopping.wait(0.004):
            now = int(time.time() * 1000)
            self.producer.send(Record(now, b"key %d" % (n % 97), b"%d" % n) for n in range(self.sent, self.sent + 4))
            self.sent += 4

    def stop(self):
        self.stopping.set()
        self.thread.join()
        self.producer.close()


def check_log(t, topic, load):
    """Compares the log, as librdkafka reads it, with the acknowledgements. Returns each record's number by position."""
    acked = load.producer.acked
    kit.equal(len(acked), load.sent, "acknowledged records")
    auditor = peers.consumer(t, RDKAFKA, [topic])
    ends = dict(sorted(acked))
    peers.wait_for([auditor], lambda: len(auditor.records) >= sum(ends.values()) + len(ends), "the whole log")
    auditor.close()
    log = {(partition, offset): int(record.value) for _, partition, offset, record in auditor.records}
    history.expect_exactly(dict(enumerate(acked)), log, "the log against the acknowledgements")
    return log


def check_group(name, members, log):
    """Every record was read, and no member skipped or reordered records except by returning to a committed offset."""
    def read():
        return {(partition, offset): int(record.value) for member in members for _, partition, offset, record in member.records}
    peers.wait_for(members, lambda: len(read()) >= len(log), f"all records in the {name} group")
    history.expect_none(history.check_consumed(list(read().items()), log), f"the records of the {name} group")
    for member, partition in itertools.product(members, range(PARTITIONS)):
        offsets = [offset for _, p, offset, _ in member.records if p == partition]
        jumps = [(a, b) for a, b in itertools.pairwise(offsets) if b != a + 1]
        assignments = sum(event == "assigned" and any(p.endswith(f"-{partition}") for p in partitions) for event, partitions in member.events)
        kit.check(len(jumps) < max(assignments, 1), f"{name}: partition {partition} was assigned {assignments} times but jumps at {jumps}")
    return sum(len(member.records) for member in members) - len(log)


@pytest.mark.jvm
@pytest.mark.full
@pytest.mark.seconds(90)
@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("programs")
def test_failover_and_follower_fetching(t, metadata_home):
    nodes = start_cluster(t, metadata_home)
    rack_producer, rack_consumer, transfer_by_rack = follower_fetching(t, nodes)

    topic = replicated_topic(t, [[(p + i) % 3 + 1 for i in range(3)] for p in range(PARTITIONS)])
    names = [f"{topic}-{p}" for p in range(PARTITIONS)]
    protocols = {"classic": {"heartbeat.interval.ms": 300, "partition.assignment.strategy": "cooperative-sticky"},
                 "KIP-848": {"group.protocol": "consumer"}}
    ids = {name: t.name("group") for name in protocols}

    def member(name):
        return peers.consumer(t, OURS, [topic], {"group.id": ids[name], "auto.commit.interval.ms": 300, "buffer.memory": "4MiB", **protocols[name]})

    groups = {name: [member(name), member(name)] for name in protocols}
    load = Feeder(peers.producer(t, OURS, topic, {"linger.ms": 1, "compression.type": "lz4", "delivery.timeout.ms": 1000 * kit.LIMIT}))
    everyone = [load.producer, *itertools.chain(*groups.values())]

    def wait_for_progress():
        """Until both groups have read, from every partition, a record that is sent from now on."""
        sent = load.sent
        for name, members in groups.items():
            def has_progressed(members=members):
                return len({p for m in members for _, p, _, record in m.records[-2000:] if int(record.value) >= sent}) == PARTITIONS
            peers.wait_for(everyone, has_progressed, f"progress of the {name} group")

    def coordinator(name):
        return t.admin.describe_consumer_groups([ids[name]], request_timeout=kit.WAIT)[ids[name]].result().coordinator.id

    def busiest_leader():
        leaders = [partition.leader for partition in partitions_of(t, topic)]
        return max(nodes, key=leaders.count)

    for members in groups.values():
        peers.wait_for_balance(members, names)
    wait_for_progress()
    victims = [lambda: coordinator("classic"), lambda: coordinator("KIP-848")] + [busiest_leader] * (4 if t.full else 0)
    killed, leaders_killed = [], 0
    for choose in victims:
        node = choose()
        leaders_killed += sum(partition.leader == node for partition in partitions_of(t, topic))
        killed.append(node)
        nodes[node].kill()
        wait_for_progress()
        transfer_by_rack(10)
        nodes[node].start()
        # Until every replica is in sync, the next kill would leave too few for min.insync.replicas.
        kit.wait_until(lambda: all(len(p.isrs) == 3 for listed in t.admin.list_topics(timeout=kit.WAIT).topics.values()
                                   for p in listed.partitions.values()), "all replicas in sync", pause=0.3)
    kit.check(leaders_killed >= 2, "too few leaders were killed:", leaders_killed)

    # The groups can still rebalance.
    for name, members in groups.items():
        members.append(member(name))
        everyone.append(members[-1])
    for members in groups.values():
        peers.wait_for_balance(members, names)
    wait_for_progress()
    load.stop()

    log = check_log(t, topic, load)
    t.prove(f"kill -9 of brokers {killed}, the leaders of {leaders_killed} partitions: {len(log)} records acknowledged, each once and in order")
    for name, members in groups.items():
        repeated = check_group(name, members, log)
        t.prove(f"the {name} group lost its coordinator, read every record ({repeated} twice) and rebalanced afterwards")
    kit.equal([offset for _, _, offset, _ in rack_consumer.records], list(range(len(rack_producer.acked))), "offsets read with client.rack")
    for peer in [rack_producer, rack_consumer, *everyone[1:]]:
        peer.close()
