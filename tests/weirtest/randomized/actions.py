"""The operator's admin requests. Each one enters the loss that it permits in the history before it is sent."""

import contextlib
import itertools
import math
import time

from weirtest import frames, log_dirs
from weirtest.budgeted import each_partition
from weirtest.cluster import KAFKA_4, TIMEOUT_MS, WEIR, errors_in
from weirtest.history import Deletion, Partition
from weirtest.kit import wait_until
from weirtest.load import PARTITIONS
from weirtest.messages import kafka
from weirtest.randomized.clients import Clients
from weirtest.randomized.deployment import MAX_PARTITIONS, Deployment
from weirtest.randomized.schedule import COMPACTED, OFFSETS, PLAIN, RECREATED, TRIMMED
from weirtest.randomized.views import View, coordinator_index, current_view
from weirtest.tiered import LATEST

FILLER = "filler"
UNKNOWN_TOPIC, GROUP_ID_NOT_FOUND = 3, 69
# With 24 kB each, more than weir admits. Kafka has no limit.
MAX_FILLER_GROUPS = 800
MAX_ADDED_PARTITIONS = 15


class Actions:
    """A step returns whether the cluster confirmed it."""

    def __init__(self, cluster: Deployment, clients: Clients) -> None:
        self.cluster, self.clients, self.history, self.added_partitions = cluster, clients, clients.history, 0
        self.filler_topics: set[str] = set()
        self.filler_groups: list[str] = []

    def reassign(self, topic: str, index: int, replicas: tuple[int, ...] | None) -> bool:
        return self.cluster.request(kafka("AlterPartitionReassignments", 0), timeout_ms=TIMEOUT_MS,
                                    topics=[{"name": topic, "partitions": [{"partition_index": index, "replicas": replicas}]}])

    def cancel_reassignment(self, topic: str, index: int) -> bool:
        return self.reassign(topic, index, None)

    def move_replicas(self, node_id: int, topic: str, disk: int) -> bool:
        node = self.cluster[node_id]
        with contextlib.suppress(frames.Unanswered):
            return node.kind == WEIR and 0 in [log_dirs.alter(node, node.log_dirs[disk], topic, index, timeout_s=1) for index in range(3)]
        return False

    def swap_directories(self, node_id: int) -> bool:
        """Starts to move each replica of a broker to its other directory."""
        node = self.cluster[node_id]
        if node.kind != WEIR:
            return False
        return 0 in [log_dirs.alter(node, path, *key) for key, path in log_dirs.other_places(node, node.log_dirs).items()]

    def _create(self, topic: str, assignment: list[list[int]]) -> bool:
        return self.cluster.request("CreateTopics", timeout_ms=TIMEOUT_MS, validate=False, topics=[{
            "name": topic, "partitions": -1, "replication": -1, "configs": [],
            "assignments": [{"index": index, "brokers": ids} for index, ids in enumerate(assignment)]}])

    def _delete(self, topic: str) -> None:
        wait_until(lambda: errors_in(self.cluster.admin("DeleteTopics", names=[topic], timeout_ms=TIMEOUT_MS)) in ([], [UNKNOWN_TOPIC]),
                   f"the deletion of {topic}")

    def delete_topic(self) -> bool:
        topic_id = next((key.topic_id for key in current_view(self.cluster) if key.topic == RECREATED), None)
        if topic_id:
            self.history.topics_deleted_s[topic_id] = time.monotonic()
            self._delete(RECREATED)
        return bool(topic_id)

    def recreate_topic(self, rotation: int) -> bool | str:
        deleted = self.delete_topic()
        assignment = self.cluster.spread(3 + rotation, self.cluster.layout.replicas[RECREATED])[rotation:]
        return self._create(RECREATED, assignment) or deleted and "delete_topic"

    def add_partition(self, topic: str, brokers: tuple[int, ...]) -> bool:
        replicas = {key.index: it["replicas"] for key, it in current_view(self.cluster).items() if key.topic == topic}
        self.added_partitions += 1
        return bool(replicas) and self.added_partitions <= MAX_ADDED_PARTITIONS and self.cluster.request(
            "CreatePartitions", timeout_ms=TIMEOUT_MS, validate=False,
            topics=[{"name": topic, "count": len(replicas) + 1, "assignments": [{"brokers": brokers[:len(replicas[0])]}]}])

    def _led_topics(self) -> dict[str, bool]:
        """Whether each of a topic's partitions has a leader, and is not about to lose it."""
        view, up = current_view(self.cluster), {node.id for node in self.cluster.reachable()}
        return {key.topic: True for key in view} | {key.topic: False for key, it in view.items() if it["leader"] == -1 or up.isdisjoint(it["isr"])}

    def set_min_isr(self, topics: tuple[str, ...], count: int) -> bool:
        """The controller forgets the topic's eligible leader replicas, so a partition without a leader would never get one.
        They stay in its index, so a broker could not register after the topic's deletion."""
        led = self._led_topics() | ({RECREATED: False} if self.cluster.version == KAFKA_4 else {})
        return sum(self.cluster.configure(topic, "min.insync.replicas", count) for topic in topics if led.get(topic)) > 0

    def set_policy(self, policy: str) -> bool:
        """The topic has no retention, so only compaction removes its records."""
        return self.cluster.configure(COMPACTED, "cleanup.policy", policy)

    def set_retention(self, topic: str, retention_ms: int) -> bool:
        self.history.deletions.append(Deletion(topic))
        return self.cluster.configure(topic, "retention.ms", retention_ms)

    def delete_records(self, topic: str, kept: int) -> bool:
        before = len(self.history.deletions)
        for index in range(3):
            with contextlib.suppress(frames.Unanswered, frames.Failure):
                leader = self.clients.router.locate(topic, index)[2]
                offset = max(0, leader.offsets([(topic, index)], LATEST)[topic, index] - kept)
                self.history.deletions.append(Deletion(topic, index, offset, time.monotonic()))
                leader.call("DeleteRecords", topics=[{"name": topic, "partitions": [{"index": index, "offset": offset}]}], timeout_ms=200)
        return len(self.history.deletions) > before

    def elect_preferred(self) -> bool:
        self.cluster.elect()
        return True

    def elect_unclean(self) -> bool:
        def stranded(view: View) -> dict[Partition, int]:
            return {key: it["epoch"] for key, it in view.items()
                    if key.topic == TRIMMED and it["leader"] == -1 and set(it["replicas"]) - set(it["offline"])}
        epochs = stranded(current_view(self.cluster, stranded, 2 * self.cluster.session_s))
        self.history.unclean_epochs |= epochs
        return sum(not self.cluster.elect(TRIMMED, key.index, unclean=True) for key in epochs) > 0

    def upgrade_features(self, count: int) -> bool:
        upgrades, before = self.cluster.upgrades, len(self.cluster.upgrades)
        for name, level in upgrades[:count]:
            # The controller would have no last known leader for a partition that has lost its leader before.
            if name.startswith("eligible") and set(self._led_topics().values()) != {True}:
                continue
            if self.cluster.request(kafka("UpdateFeatures", 1), timeout_ms=TIMEOUT_MS, feature_updates=[{"feature": name, "max_version_level": level}]):
                upgrades.remove((name, level))
        return len(upgrades) < before

    def delay_end_txn(self) -> bool:
        self.clients.transactor.delayed.update(self.clients.transactor.ids)
        return True

    def fill_partitions(self, node_id: int) -> bool:
        """Gives a broker more replicas than weir may open."""
        self.filler_topics.add(topic := f"{FILLER}-{node_id}")
        return self._create(topic, [[node_id]] * MAX_PARTITIONS)

    def fill_groups(self) -> bool:
        """Creates groups until their coordinator refuses one."""
        names = (name for n in itertools.count() if coordinator_index(name := f"{FILLER}-{n}") == 0)
        topics, before = each_partition([PLAIN], PARTITIONS, offset=0, leader_epoch=-1, metadata="m" * 4000), len(self.filler_groups)
        with contextlib.suppress(frames.Unanswered):
            for group in itertools.islice(names, before, MAX_FILLER_GROUPS):
                self.filler_groups.append(group)
                coordinator = self.clients.router.coordinator(OFFSETS, group)
                if errors_in(coordinator.call("OffsetCommit", group=group, generation=-1, member="", topics=topics)):
                    break
        return len(self.filler_groups) > before + 1

    def revert(self) -> None:
        """Deletes the filler topics and restores retention."""
        while self.filler_topics:
            self._delete(self.filler_topics.pop())
        for topic in {it.topic for it in self.history.deletions if it.before_s == math.inf}:
            wait_until(lambda topic=topic: self.cluster.configure(topic, "retention.ms", -1), f"unlimited retention of {topic}")

    def confirm_retention(self) -> None:
        """Call it when all brokers know of `revert`: later records must be kept."""
        for deletion in self.history.deletions:
            deletion.before_s = min(deletion.before_s, time.monotonic())

    def delete_filler_groups(self) -> list[str]:
        """Returns a violation while some are left."""
        if groups := self.filler_groups:
            with contextlib.suppress(frames.Unanswered):
                results = self.clients.router.coordinator(OFFSETS, groups[0]).call("DeleteGroups", groups=groups)["results"]
                self.filler_groups = [it["group"] for it in results if it["error"] not in (0, GROUP_ID_NOT_FOUND)]
        return [f"coordinator unavailable: {len(self.filler_groups)} groups cannot be deleted"] if self.filler_groups else []
