"""Fills a resource of a healthy cluster, and checks that the way out does not need it and that earlier clients can come back."""

import contextlib
import itertools
from collections.abc import Callable

from weirtest import frames, returning, wire
from weirtest.cluster import TIMEOUT_MS, WEIR, errors_in
from weirtest.kit import equal, wait_until
from weirtest.load import PARTITIONS
from weirtest.randomized.actions import FILLER, Actions
from weirtest.randomized.faults import Faults
from weirtest.randomized.schedule import OFFSETS, PLAIN
from weirtest.randomized.views import coordinator_index

BALLAST, BALLAST_BATCHES = f"{FILLER}-ballast", 20
RETURNING = next(name for n in itertools.count() if coordinator_index(name := f"returning-{n}") == 0)


def _succeeds(request: Callable[[], object], what: str) -> None:
    def attempt() -> bool:
        with contextlib.suppress(frames.Unanswered):
            return bool(request())
        return False
    wait_until(attempt, f"exhaustion: {what}")


class Exhaustion:
    """Its steps are skipped unless `is_healthy`, because a fault could explain a refusal."""

    def __init__(self, faults: Faults, actions: Actions) -> None:
        self.cluster, self.faults, self.actions, self.is_healthy = faults.cluster, faults, actions, True

    def exhaust_groups(self) -> bool:
        """A group without offsets leaves, others take all that they can, and it comes back."""
        if not self.is_healthy:
            return False

        def coordinator() -> frames.Client:
            return self.actions.clients.router.coordinator(OFFSETS, RETURNING)

        def visit() -> bool:
            error, member = returning.join(coordinator(), RETURNING, 20_000, rebalance_ms=2000)
            return not error and not returning.leave(coordinator(), RETURNING, member)

        _succeeds(visit, "a new group joins")
        self.actions.fill_groups()
        with contextlib.suppress(frames.Unanswered):
            returning.abandon(coordinator(), self.actions.filler_groups, PLAIN, PARTITIONS, 4096)
        _succeeds(visit, "a group comes back while the budget is full")
        wait_until(lambda: not self.actions.delete_filler_groups(), "exhaustion: groups are deleted while the budget is full")
        return True

    def exhaust_disks(self, node_id: int, remedy: str) -> bool:
        """A broker starts with no byte free on any disk, and the remedy deletes the records of its own topic."""
        node = self.cluster[node_id]
        if not self.is_healthy or node.kind != WEIR:
            return False

        def stored_bytes() -> int:
            with contextlib.suppress(FileNotFoundError):
                return sum(it.stat().st_size for path in node.log_dirs for it in path.glob(f"{BALLAST}-0*/*.log"))
            return -1

        def call(api: str, **fields: object) -> bool:
            with contextlib.closing(frames.Client(node.bootstrap, 5)) as client:
                return not errors_in(client.call(api, timeout_ms=TIMEOUT_MS, **fields))

        self.cluster.create_topic([[node_id]], {"min.insync.replicas": 1}, BALLAST)
        self.actions.filler_topics.add(BALLAST)
        records = [{"name": BALLAST, "partitions": [{"index": 0, "records": wire.batch([bytes(100_000)])}]}]
        for _ in range(BALLAST_BATCHES):
            _succeeds(lambda: call("Produce", transactional_id=None, acks=-1, topics=records), "an append")
        if self.faults.restart_on_full_disks(node_id):
            everything = [{"name": BALLAST, "partitions": [{"index": 0, "offset": -1}]}]
            _succeeds({"retention": lambda: self.cluster.configure(BALLAST, "retention.ms", 1),
                       "records": lambda: call("DeleteRecords", topics=everything),
                       "topic": lambda: self.cluster.request("DeleteTopics", names=[BALLAST], timeout_ms=TIMEOUT_MS)}[remedy], remedy)
            wait_until(lambda: stored_bytes() == 0 or not node.running, f"exhaustion: the remedy {remedy} frees a full disk")
            equal(node.running, True, f"exhaustion: {node} runs on full disks\n{node.tail(8)}")
        return True
