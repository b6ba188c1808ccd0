"""What must work again after faults. Each check returns the violations at this moment."""

import time

from weirtest import frames
from weirtest.cluster import errors_in
from weirtest.history import Partition
from weirtest.randomized.clients import Clients
from weirtest.randomized.schedule import OFFSETS, PLAIN, TOPICS
from weirtest.randomized.views import View, coordinator_index


def check_replicated(view: View) -> list[str]:
    return [f"under-replicated: {key} is {it}" for key, it in view.items() if it["leader"] == -1 or set(it["isr"]) != set(it["replicas"])]


def check_writable(view: View, written_s: dict[Partition, float], errors: dict[Partition, int], since_s: float) -> list[str]:
    """No topic needs more than two in-sync replicas."""
    return [f"unwritable: {key} gives error {errors.get(key)} and is {it}" for key, it in view.items()
            if key.topic in TOPICS and it["leader"] != -1 and len(it["isr"]) >= min(2, len(it["replicas"]))
            and written_s.get(key, 0) < since_s]


class Liveness:
    """Counts only the progress since its creation."""

    def __init__(self, clients: Clients) -> None:
        self.clients, self.since_s = clients, time.monotonic()
        self.commits = {member: member.progress() for member in (*clients.members.values(), *clients.share_groups, *clients.streams_groups)}

    def _views(self) -> list[View]:
        return [it.view for it in self.clients.watchers if it.node.running]

    def partitions(self) -> list[str]:
        producer = self.clients.producer
        return [line for view in self._views() for line in check_writable(view, producer.written_s, producer.errors, self.since_s)]

    def replicas(self) -> list[str]:
        return [line for view in self._views() for line in check_replicated(view)]

    def coordinators(self) -> list[str]:
        """A leader serves OffsetFetch even below min.insync.replicas."""
        led, found = {key.index for view in self._views() for key, it in view.items() if key.topic == OFFSETS and it["leader"] != -1}, []
        for group in (it for it in "abc" if coordinator_index(it) in led):
            try:
                coordinator = self.clients.router.coordinator(OFFSETS, group)
                errors = errors_in(coordinator.call("OffsetFetch", group=group, topics=[{"name": PLAIN, "partitions": [0]}]))
            except frames.Unanswered as error:
                errors = [error]
            if errors:
                found.append(f"coordinator unavailable: OffsetFetch of {OFFSETS}-{coordinator_index(group)} gives {errors}")
        return found

    def groups(self) -> list[str]:
        return [f"stuck group: {member.group} was at {before}: {member}" for member, before in self.commits.items()
                if any(now <= then for now, then in zip(member.progress(), before, strict=True))]

    def transactions(self) -> list[str]:
        return [f"stuck transactional id: {it.name}, {it.error}" for it in self.clients.transactor.ids if it.committed_s < self.since_s]
