"""The incident's cluster: its properties, listeners and topics, and the two sizes in which it is replayed."""

from collections.abc import Callable
from dataclasses import dataclass

from weirtest import agent, brokers, jvm, plugins
from weirtest.cluster import JVM, KAFKA_3, Cluster
from weirtest.kit import Test
from weirtest.node import Node

MIB = 1 << 20
BUDGET_MIB, CHILD_MIB = 64, 160
FETCH_BYTES, BATCH_BYTES = 55 * MIB, 79 * MIB
HISTORY, LARGE, LATER = "history", "large", "later"
CLIENT_LISTENER = "SASL_PLAINTEXT"
USER, PASSWORD = "alice", "replay"
LOGIN = f'org.apache.kafka.common.security.plain.PlainLoginModule required username="{USER}" password="{PASSWORD}";'

# The values in the incident's report.
INCIDENT = {
    "num.network.threads": 40, "num.io.threads": 40, "queued.max.requests": 200, "socket.request.max.bytes": 100 * MIB,
    "socket.send.buffer.bytes": MIB, "socket.receive.buffer.bytes": MIB, "num.replica.fetchers": 16, "replica.fetch.max.bytes": 100 * MIB,
    "remote.log.storage.system.enable": "true", "remote.log.reader.threads": 200}
# Segments reach the store in seconds instead of minutes, and Kafka completes a remote read on a busy machine.
HARNESS = {
    "remote.log.manager.task.interval.ms": 500, "log.retention.check.interval.ms": 500, "log.initial.task.delay.ms": 500,
    "log.segment.delete.delay.ms": 0, "rlmm.config.remote.log.metadata.topic.num.partitions": 3, "remote.fetch.max.wait.ms": 30_000}
# Fencing is judged by Kafka's default timeouts.
CONTROLLER = {"broker.session.timeout.ms": None, "broker.heartbeat.interval.ms": None, "remote.log.storage.system.enable": "true"}


@dataclass(frozen=True)
class Form:
    producers: tuple[int, int, int]  # by the broker that leads their partition
    readers: int
    history_partitions: int
    history_segments: int  # of each partition
    segment_bytes: int
    heap_mib: int  # of Kafka's broker 1, and therefore its limit of direct memory
    other_heap_mib: int
    reads_per_batch: int  # in Kafka's step, for each batch that broker 1 gets
    stock_clients: tuple[int, int]  # Java producers and consumers
    handed_back: int  # brokers that return to Kafka

    @property
    def leaders(self) -> list[int]:
        """The leader of each partition of the large topic. Each producer has its own partition."""
        return [broker for broker, count in enumerate(self.producers, 1) for _ in range(count)]

    @property
    def kafka_clients_at_once(self) -> int:
        return self.reads_per_batch + 2


FULL = Form((40, 16, 16), 200, 4, 2, 128 * MIB, 2048, 1024, 8, (8, 24), 3)
SHORT = Form((6, 1, 1), 25, 1, 1, 64 * MIB, 1024, 640, 4, (1, 3), 1)


def tune(node: Node) -> None:
    node.properties |= brokers.TUNED_TIERED_PROPERTIES
    node.heap, node.java_options = f"{FULL.heap_mib}m", brokers.JVM_TUNED


def add_agent(heap_mib: int, node: Node) -> None:
    """The incident's properties and Kafka's own JVM options stay, and the agent has the size that its guide advises."""
    node.heap, node.java_options = f"{heap_mib}m", [*brokers.JVM_PERFORMANCE, agent.flag(f"heap={heap_mib // 4}MiB")]


def new_cluster(test: Test, form: Form, store: dict[str, object], remedy: Callable[[Node], None] | None = None) -> Cluster:
    """A controller and three running brokers of Kafka 3.9.2, with the incident's settings, which `remedy` changes."""
    def add_brokers(cluster: Cluster) -> None:
        for node_id in (1, 2, 3):
            # The last listener is the one that the test kit uses.
            node = Node(cluster, node_id, JVM, [CLIENT_LISTENER, "BROKER"], f"{form.heap_mib if node_id == 1 else form.other_heap_mib}m")
            node.properties = {
                "process.roles": "broker", "node.id": node_id, "log.dirs": node.data, "controller.listener.names": "CONTROLLER",
                "controller.quorum.voters": cluster[101].properties["controller.quorum.voters"],
                "listeners": ",".join(f"{listener}://{address}" for listener, address in node.addresses.items()),
                "listener.security.protocol.map": f"{CLIENT_LISTENER}:SASL_PLAINTEXT,BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT",
                "inter.broker.listener.name": "BROKER", "sasl.enabled.mechanisms": "PLAIN",
                "listener.name.sasl_plaintext.plain.sasl.jaas.config":
                    f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{USER}="{PASSWORD}";',
                **INCIDENT, **HARNESS, **store}
            node.prefix = plugins.on_hadoops_jdk()
            if remedy:
                remedy(node)
            elif node_id == 1:
                quick = [option for option in jvm.QUICK if option != "-XX:+UseSerialGC"]
                node.java_options = [*brokers.JVM_PERFORMANCE, *quick, f"-XX:SharedArchiveFile={jvm.archive(KAFKA_3)}"]
            node.format()
            cluster.brokers[node_id] = cluster.nodes[node_id] = node

    return Cluster(test, [], KAFKA_3, controller_properties=CONTROLLER, budget_mib=BUDGET_MIB, prepare=add_brokers)


def weir_properties(node: Node) -> dict[str, object]:
    """All that is added for weir. The default HTTP port would do if the brokers did not share a host."""
    return {"memory.budget.bytes": f"{BUDGET_MIB}MiB", "kafka.libs": jvm.libs(KAFKA_3), "http.listener": node.http}


def tiered_config(segment_bytes: int) -> dict[str, object]:
    return {"min.insync.replicas": 2, "remote.storage.enable": "true", "segment.bytes": segment_bytes, "local.retention.bytes": 1, "retention.ms": -1}


def create_topics(cluster: Cluster, form: Form) -> None:
    """Broker 1 leads all of the tiered topic, so that it gets all readers."""
    cluster.create_topic([[1, 2, 3]] * form.history_partitions, tiered_config(form.segment_bytes), HISTORY)
    cluster.create_topic([[(leader + n - 1) % 3 + 1 for n in range(3)] for leader in form.leaders], name=LARGE, config={
        "min.insync.replicas": 2, "max.message.bytes": 100 * MIB})
