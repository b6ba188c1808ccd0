"""The cluster of one run: its properties, disks, store and topics."""

import contextlib
import itertools
import shutil
from pathlib import Path
from typing import Any

from weirtest import frames, stores, tiered
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster, errors_in
from weirtest.kit import Test, wait_until
from weirtest.load import MIN_ISR, PARTITIONS
from weirtest.node import Node
from weirtest.randomized.disk import Disk
from weirtest.randomized.late_requests import LateRequests
from weirtest.randomized.schedule import COMPACTED, INTERNAL, OFFSETS, PLAIN, RECREATED, TIERED, TRANSACTIONS, TRIMMED, Layout

MIXED, COMBINED, STANDALONE = "mixed", "combined", "standalone"
KINDS = {WEIR: [WEIR] * 3, JVM: [JVM] * 3, MIXED: [WEIR, JVM, WEIR], COMBINED: [WEIR] * 3, STANDALONE: []}
BARRIER, TOPIC_RESOURCE = "barrier", 2
BUDGET_MIB, MAX_PARTITIONS, COORDINATOR_PARTITIONS = 48, 60, 3
UPGRADES = [("metadata.version", 24), ("eligible.leader.replicas.version", 1), ("transaction.version", 2), ("group.version", 1),
            ("metadata.version", 33), ("share.version", 2), ("streams.version", 1)]
PROPERTIES = {
    **MIN_ISR, "auto.create.topics.enable": "false", "max.partitions": MAX_PARTITIONS, "num.network.threads": 2, "num.io.threads": 4,
    "replica.lag.time.max.ms": 4000, "replica.socket.timeout.ms": 5000, "replica.fetch.backoff.ms": 500, "broker.heartbeat.interval.ms": 1000,
    "log.initial.task.delay.ms": 0, "log.retention.check.interval.ms": 1000, "log.cleaner.backoff.ms": 3000, "log.segment.delete.delay.ms": 1000,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000, "metadata.log.max.record.bytes.between.snapshots": 20_000,
    "group.consumer.min.heartbeat.interval.ms": 1000, "group.consumer.heartbeat.interval.ms": 1000,
    "group.consumer.min.session.timeout.ms": 10_000, "group.consumer.session.timeout.ms": 10_000}
TIERING = {
    **tiered.QUICK, "remote.log.manager.task.interval.ms": 1000, "remote.log.metadata.manager.listener.name": "INTERNAL",
    "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
    "remote.log.storage.manager.class.path": stores.LOCAL_TIERED_STORAGE_JAR,
    "rlmm.config.remote.log.metadata.topic.replication.factor": 3, "rlmm.config.remote.log.metadata.topic.num.partitions": 1}
ROLLING = {"segment.ms": 5000, "retention.ms": -1}
TOPIC_CONFIGS = {
    OFFSETS: {"cleanup.policy": "compact"},
    TRANSACTIONS: {"cleanup.policy": "compact"},
    PLAIN: {},
    COMPACTED: {**ROLLING, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.1},
    TIERED: {**ROLLING, "remote.storage.enable": "true", "local.retention.bytes": 1},
    TRIMMED: {**ROLLING, "min.insync.replicas": 1},
    RECREATED: {}}


class Deployment(Cluster):
    """Three brokers with two disks each. The first disk also has the metadata log."""

    def __init__(self, test: Test, kind: str, version: str, layout: Layout, images: Path, late: LateRequests | None = None) -> None:
        self.kind, self.layout, self.store = kind, layout, stores.Directory(test.scratch / "store")
        self.disks: dict[int, list[Disk]] = {}
        self.session_s, self._barriers = 4 if kind == WEIR else 9, itertools.count(1 << 40)
        self.upgrades = list(UPGRADES) if layout.old_features and version == KAFKA_4 else []
        session = {"broker.session.timeout.ms": 1000 * self.session_s}
        tiering = self._tiering() if JVM not in KINDS[kind] or version == KAFKA_3 else {}
        super().__init__(test, KINDS[kind], version, 0 if kind == COMBINED else layout.controllers, proxies=True, budget_mib=BUDGET_MIB,
                         properties=tiering | PROPERTIES | session,
                         controller_properties={**MIN_ISR, **session, "remote.log.storage.system.enable": "true"},
                         features={"metadata.version": 21} if self.upgrades else None, prepare=lambda _: (self._add_disks(images), late and late.install(self)))
        self.create_topic([list(self.brokers)], name=BARRIER)
        for topic, config in (TOPIC_CONFIGS | ({} if tiering else {TIERED: ROLLING})).items():
            count = PARTITIONS if topic == PLAIN else COORDINATOR_PARTITIONS if topic in INTERNAL else 3
            self.create_topic(self.spread(count, layout.replicas[topic]), MIN_ISR | config, topic)

    def _tiering(self) -> dict[str, object]:
        """Kafka 4 cannot load this store, which is the LocalTieredStorage of 3.9."""
        return TIERING | {"rsm.config.dir": self.store.dir}

    def _add_disks(self, images: Path) -> None:
        for node in self.brokers.values():
            self.disks[node.id] = [Disk(images / f"{node.id}-{n}.ext4", node.dir / f"disk-{n}") for n in range(2)]
            shutil.move(node.data, self.disks[node.id][0].log_dir)
            node.properties["log.dirs"] = ",".join(str(it.log_dir) for it in self.disks[node.id])
            self.format_disks(node)

    def format_disks(self, node: Node) -> None:
        node.format()
        for disk in self.disks[node.id]:
            disk.sync()

    def has_feature(self, name: str) -> bool:
        return self.version != KAFKA_3 and name not in dict(self.upgrades)

    def request(self, api: str, **fields: Any) -> bool:
        """Whether the controller confirmed a change. One that it did not confirm may still take effect."""
        with contextlib.suppress(frames.Unanswered):
            return not errors_in(self.admin(api, **fields))
        return False

    def configure(self, topic: str, name: str, value: int | str) -> bool:
        resource = {"type": TOPIC_RESOURCE, "name": topic, "configs": [{"name": name, "op": 0, "value": str(value)}]}
        return self.request("IncrementalAlterConfigs", resources=[resource], validate=False)

    def write_barrier(self) -> int:
        """Writes a metadata record. A broker that `has_passed` it knows all earlier ones."""
        barrier = next(self._barriers)
        wait_until(lambda: self.configure(BARRIER, "retention.bytes", barrier), "the controller accepts a change")
        return barrier

    @staticmethod
    def has_passed(node: Node, barrier: int) -> bool:
        with contextlib.closing(frames.Client(node.bootstrap, 1)) as client, contextlib.suppress(frames.Unanswered):
            resource = {"type": TOPIC_RESOURCE, "name": BARRIER, "keys": ["retention.bytes"]}
            configs = client.call("DescribeConfigs", resources=[resource], synonyms=False)["resources"][0]["configs"]
            return any(int(it["value"]) >= barrier for it in configs)
        return False
