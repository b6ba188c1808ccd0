"""The brokers, disks, links and topics of a day."""

import contextlib
import os
import shutil
from collections import Counter

from ordinary import plan, tcp
from ordinary.limits import Limits
from weirtest import batches, brokers, measure, tiered
from weirtest.certificates import Authority
from weirtest.cluster import BROKER_PROPERTIES, CONTROLLER_PROPERTIES, Cluster
from weirtest.kit import Test, equal, wait_until
from weirtest.links import Host, Router
from weirtest.node import Node
from weirtest.slow_disk import Volume

OFFSETS, ARCHIVE, CLIENT_PORT = "__consumer_offsets", "archive", 9092
DAY_MS, COMMITS_PER_DAY, BACKLOG_BATCH_RECORDS = 86_400_000, 10, 10
# Removes what the tests' clusters change, so that the defaults apply.
DEFAULTS = dict.fromkeys(BROKER_PROPERTIES | CONTROLLER_PROPERTIES)
Partition = tuple[str, int]


class Site:
    """Three brokers have a separate controller. A single one is a standalone weir, or a combined node of Kafka."""

    def __init__(self, stack: contextlib.ExitStack, test: Test, day: plan.Day, kind: str, is_timed: bool, overrides: dict[str, str]) -> None:
        self.day, self.is_timed, self.router, self.limits = day, is_timed, Router(test.scratch), Limits()
        self.authority = Authority(test.scratch) if day.tls else None
        self.disks = {node_id: stack.enter_context(Volume(test.scratch / f"disk-{node_id}", 8192))
                      for node_id in {it.arguments[0] for it in day.events if it.name in ("snapshot", "pause")}}
        self.socket_bytes = 0
        self.hosts = {name: Host(self.router) for name in (plan.JAVA, plan.LIBRDKAFKA, plan.LIGHT)}
        if day.round_trip_ms:
            self.router.delay(self.hosts.values(), day.round_trip_ms)
        # ERROR lines are part of the result, in `limits`.
        test.expect_errors("")
        self.cluster = stack.enter_context(Cluster(
            test, [kind] * day.brokers, controllers=int(day.brokers > 1), heap="1g", budget_mib=plan.BUDGETS_MIB[day.budget], prepare=self._prepare,
            properties=DEFAULTS | {"offsets.topic.num.partitions": 3} | ({} if day.budget == "guide" else {"memory.budget.bytes": None}) | overrides))
        self.bootstrap = ",".join(f"{self.router.nodes[it].address}:{CLIENT_PORT}" for it in self.cluster.brokers)
        self.assignments: dict[str, list[list[int]]] = {}
        self._create(plan.Topic(OFFSETS, 3, day.brokers, False), {"cleanup.policy": "compact"})
        for topic in day.topics:
            self._create(topic, {})
        if day.age_days:
            self._age()

    def _prepare(self, cluster: Cluster) -> None:
        self.router.place(cluster)
        for node in cluster.brokers.values():
            self._add_client_listener(node)
            node.java_options = brokers.JVM_PERFORMANCE if self.is_timed else None
            if self.day.budget == "chart":
                node.flags = ["--container-limit", plan.CHART_LIMIT]
            if node.id in self.disks:
                node.properties["log.dirs"] = shutil.move(node.data, self.disks[node.id].path)
            if node.id in cluster.voters:
                # Without Kafka's jars, weir is a standalone server, which takes admin requests on its broker listeners.
                node.properties |= {"kafka.libs": None, "kafka.controller.jvm.options": None}
                node.addresses["ADMIN"] = node.bootstrap

    def _add_client_listener(self, node: Node) -> None:
        address = self.router.nodes[node.id].address
        for name in "listeners", "advertised.listeners":
            node.properties[name] += f",CLIENTS://{address}:{CLIENT_PORT}"
        node.properties["listener.security.protocol.map"] += f",CLIENTS:{'SSL' if self.authority else 'PLAINTEXT'}"
        if self.authority:
            node.properties |= self.authority.issue(f"broker-{node.id}", names=f"IP:{address}").properties()

    def _create(self, topic: plan.Topic, config: dict[str, object]) -> None:
        assignment = self.assignments[topic.name] = self.cluster.spread(topic.partitions, topic.replicas)
        self.cluster.create_topic(assignment, {"min.insync.replicas": max(1, topic.replicas - 1), **config}, topic.name)
        if topic.has_backlog:
            batch = batches.build([os.urandom(plan.BACKLOG_RECORD_BYTES)] * BACKLOG_BATCH_RECORDS)
            for index in range(topic.partitions):
                self._fill(topic.name, index, [batch] * (plan.BACKLOG_BYTES // topic.partitions // len(batch)))

    def _fill(self, topic: str, index: int, content: list[bytes]) -> None:
        with contextlib.closing(self.cluster[self.assignments[topic][index][0]].wire()) as client:
            tiered.produce_all(client, topic, index, content)

    def _age(self) -> None:
        """Each past day leaves a segment, a producer id, and an abandoned group with its commits."""
        self._create(plan.Topic(ARCHIVE, 1, self.day.brokers, False), {"retention.ms": -1, "segment.ms": DAY_MS // 2})
        ages = range(self.day.age_days, 0, -1)
        unused_id = 1 << 32
        self._fill(ARCHIVE, 0, [batches.build([bytes(plan.KB)], batches.now_ms() - age * DAY_MS, (unused_id + age, 0, 0)) for age in ages])
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(contextlib.closing(it.wire())) for it in self.cluster.brokers.values()]
            for group in (f"job-{age}" for age in ages):
                coordinator = wait_until(lambda group=group: next((it for it in clients if not it.commit(group, ARCHIVE, 0, 0)), None), "a commit")
                for offset in range(1, COMMITS_PER_DAY):
                    equal(coordinator.commit(group, ARCHIVE, 0, offset), 0, "the error of a commit")

    def measure_sockets(self, node: Node) -> None:
        """Keeps the most that a broker's client connections have queued in the kernel."""
        host = self.router.nodes[node.id]
        with host.entered():
            self.socket_bytes = max(self.socket_bytes, sum(measure.socket_memory(f"{host.address}:{CLIENT_PORT}")))

    def losses(self) -> Counter[str]:
        return tcp.losses([*self.hosts.values(), *self.router.nodes.values()])

    def end_offsets(self) -> dict[Partition, int]:
        ends: dict[Partition, int] = {}

        def has_all() -> bool:
            partitions = self.cluster.wait_in_sync(*(it.name for it in self.day.topics))
            for key in partitions.keys() - ends.keys():
                with contextlib.closing(self.cluster[partitions[key]["leader"]].wire()) as client:
                    error, offset = client.offset_for(*key, -1)
                if not error:
                    ends[key] = offset
            return len(ends) == len(partitions)
        wait_until(has_all, "the end offsets", pause=0.5)
        return ends
