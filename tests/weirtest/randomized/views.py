"""What each broker believes about the partitions, and requests that are routed by it."""

import contextlib
import time
from collections.abc import Callable
from typing import Any

from weirtest import frames
from weirtest.history import Partition
from weirtest.load import Worker
from weirtest.node import Node
from weirtest.randomized.deployment import COORDINATOR_PARTITIONS, Deployment

TIMEOUT_S = 3
Response = dict[str, Any]
# Each partition's leader, epoch, replicas and isr.
View = dict[Partition, Response]


def view_of(metadata: Response | None) -> View:
    return {Partition(topic["name"], it["index"], topic["id"]): it for topic in (metadata or {}).get("topics", ()) for it in topic["partitions"]}


def current_view(cluster: Deployment, condition: Callable[[View], object] = bool, timeout_s: float = TIMEOUT_S) -> View:
    """A view that is newer than this call and meets the condition. It is empty if no broker has one in time."""
    barrier, deadline = cluster.write_barrier(), time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        node = next((it for it in cluster.reachable() if cluster.has_passed(it, barrier)), None)
        if node and (view := view_of(node.metadata())) and condition(view):
            return view
        time.sleep(0.3)
    return {}


def coordinator_index(key: str) -> int:
    """The partition of a group or transactional id, from Java's String.hashCode."""
    code = 0
    for byte in key.encode():
        code = (31 * code + byte) % (1 << 32)
    return min(code, (1 << 32) - code) % COORDINATOR_PARTITIONS


class Watcher(Worker):
    """Follows one broker's view. It keeps the last one of a silent broker, so that requests are waiting when a deposed leader resumes."""

    pause = 1

    def __init__(self, node: Node) -> None:
        self.node, self.client, self.view = node, frames.Client(node.bootstrap, TIMEOUT_S), view_of(node.metadata())

    def step(self) -> None:
        with contextlib.suppress(frames.Unanswered):
            self.view = view_of(self.client.call("Metadata", topics=None, create=False, authorized=False))

    def led(self, topics: tuple[str, ...]) -> dict[Partition, int]:
        """The leader epochs of the partitions that the broker claims."""
        return {key: it["epoch"] for key, it in self.view.items() if key.topic in topics and it["leader"] == self.node.id}


class Router:
    """One thread's connections. Requests go to the leader with the highest epoch, so a topic must not have been created again."""

    def __init__(self, watchers: list[Watcher]) -> None:
        self.watchers, self.clients = watchers, {it.node.id: frames.Client(it.node.bootstrap, TIMEOUT_S) for it in watchers}

    def locate(self, topic: str, index: int) -> tuple[Partition, int, frames.Client]:
        """The partition, its leader epoch and its leader."""
        known = [(it["epoch"], it["leader"], key) for watcher in self.watchers for key, it in watcher.view.items() if key[:2] == (topic, index)]
        epoch, leader, partition = max(known, default=(-1, -1, None))
        if leader == -1:
            raise frames.Unanswered(f"{topic}-{index} has no leader")
        return partition, epoch, self.clients[leader]

    def coordinator(self, topic: str, key: str) -> frames.Client:
        return self.locate(topic, coordinator_index(key))[2]
