"""Three brokers and a controller, each in its own network namespace, with the bystanders' topics."""

import contextlib
import os
import shutil

from isolated.bystanders import ALL, BACKLOG, CLIENTS, LARGE, MAX_BATCH_BYTES, ONE
from overload import DEFAULTS, PROPERTIES, RETAINED
from weirtest import batches, brokers, tiered
from weirtest.cluster import KAFKA_3, MIB, Cluster
from weirtest.kit import Test
from weirtest.links import Host, Router
from weirtest.slow_disk import Volume

FOLLOWER, CONTROLLER, REMOTE = 3, 101, "remote"
REPLICAS = [[1, 2, FOLLOWER], [2, 1, FOLLOWER]]
SHORT_TIMEOUTS = {"broker.session.timeout.ms": 4000, "broker.heartbeat.interval.ms": 500, "replica.lag.time.max.ms": 4000}


class Site:
    """Broker 3 leads nothing. Its disk and the remote store are volumes of their own."""

    def __init__(self, stack: contextlib.ExitStack, test: Test, kind: str, is_short: bool) -> None:
        self.router, self.scale = Router(test.scratch), 1 if is_short else 10
        self.disk = stack.enter_context(Volume(test.scratch / "disk", 8192))
        self.store = stack.enter_context(Volume(test.scratch / "store", read_ms=1))
        timeouts = DEFAULTS | (SHORT_TIMEOUTS if is_short else {})
        test.expect_errors("os error 28", "remote storage", "log directory", "cluster membership has failed", "unclean shutdown")
        self.cluster = cluster = stack.enter_context(Cluster(
            test, [kind] * 3, KAFKA_3, heap="1g", prepare=self._prepare,
            properties={**PROPERTIES, **timeouts, "rsm.config.dir": self.store.path, "message.max.bytes": MAX_BATCH_BYTES,
                        "offsets.topic.num.partitions": len(REPLICAS)},
            controller_properties={"remote.log.storage.system.enable": "true", **timeouts}))
        self.hosts = {name: Host(self.router) for name in CLIENTS}
        self.bootstrap = cluster[1].bootstrap
        cluster.create_topic(REPLICAS, {"cleanup.policy": "compact"}, "__consumer_offsets")
        for topic, replicas in (ONE, REPLICAS), (ALL, REPLICAS), (LARGE, [[1, 2]]):
            cluster.create_topic(replicas, RETAINED, topic)
        self.fill(cluster.create_topic([[1]], name=BACKLOG), 1, 20)
        cluster.create_topic([[1]], {"remote.storage.enable": "true", "local.retention.bytes": 1, "segment.bytes": 4 * MIB}, REMOTE)
        self.fill(REMOTE, 1, 6)
        self.remote_end = tiered.await_offloaded(cluster[1], REMOTE)

    def _prepare(self, cluster: Cluster) -> None:
        follower = cluster[FOLLOWER]
        follower.properties["log.dirs"] = shutil.move(follower.data, self.disk.path)
        for node in cluster.brokers.values():
            node.java_options = brokers.JVM_PERFORMANCE
        self.router.place(cluster)

    def fill(self, topic: str, partitions: int, megabytes: int) -> None:
        """Each partition, which broker 1 leads, gets this many megabytes in the short form, and otherwise ten times as many."""
        with contextlib.closing(self.cluster[1].wire()) as client:
            for index in range(partitions):
                tiered.produce_all(client, topic, index, [batches.build([os.urandom(1_000_000)])] * megabytes * self.scale)

    def evict_backlog(self) -> None:
        for path in self.cluster[1].segments(BACKLOG):
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def has_follower_left(self) -> bool:
        view = self.cluster[1].metadata([ONE])
        return bool(view) and any(FOLLOWER not in it["isr"] for it in view["topics"][0]["partitions"])
