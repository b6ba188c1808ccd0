"""Reads the logs, offsets and replicas of a recovered cluster, and compares them with the suspended clients' history."""

from collections.abc import Callable
from pathlib import Path

from weirtest import frames, history, replicas
from weirtest.cluster import errors_in
from weirtest.history import Log, Partition
from weirtest.load import stored_commits
from weirtest.randomized.clients import Clients
from weirtest.randomized.consumer import decode, fetch
from weirtest.randomized.schedule import COMPACTED, OFFSETS, PLAIN, TIERED, TOPICS, TRIMMED
from weirtest.randomized.views import Response, View, view_of
from weirtest.tiered import EARLIEST, LATEST

Check = Callable[[], list[str]]


class Audit:
    """Reading may take several attempts. What was read is judged once."""

    def __init__(self, clients: Clients, recorded: history.History | None = None, topics: tuple[str, ...] = TOPICS) -> None:
        self.clients, self.cluster, self.history, self.topics = clients, clients.cluster, recorded or clients.history, topics
        self.log: Log = {}
        self.view: View = {}
        self.positions: dict[Partition, int] = {}
        self.offsets: dict[str, int] = {}

    def check_history(self, eventually: Callable[[Check], None]) -> list[str]:
        eventually(self.read_logs)
        eventually(self._read_transactional_offsets)
        return history.check_history(self.history, self.log, {group for group, offset in self.offsets.items() if offset >= 0})

    def run(self, eventually: Callable[[Check], None]) -> None:
        found, commits = self.check_history(eventually), self.clients.committer.commits
        found += history.check_commits(commits, stored_commits(self.cluster, {group for group, _ in commits}, PLAIN))
        history.expect_none(found, "safety")
        eventually(lambda: self.read_logs() or self._check_members())
        eventually(lambda: self.read_logs() or self._compare_replicas())

    def read_logs(self) -> list[str]:
        self.view = view_of(self.cluster[1].metadata())
        if not self.view:
            return ["unreadable: the metadata"]
        return [line for key, it in self.view.items() if key.topic in self.topics and (line := self.read(key, it))]

    def read(self, key: Partition, state: Response) -> str | None:
        if not (client := self.clients.router.clients.get(state["leader"])):
            return f"unreadable: {key} has no leader"
        try:
            start, end = (client.offsets([key[:2]], it)[key[:2]] for it in (EARLIEST, LATEST))
            while (at := max(start, self.positions.get(key, 0))) < end:
                response = fetch(client, {key: (state["epoch"], at)}, 500)[key]
                if response["error"] or not (poll := decode(key, state["epoch"], at, response)) or poll.end <= at:
                    anomaly = "hanging transaction" if not response["error"] and response["stable"] <= at else "unreadable"
                    return f"{anomaly}: {key} at {at} of {start} to {end} on broker {state['leader']} gives {str(response)[:200]}"
                self.log |= {(key, offset): value for offset, value in poll.records}
                self.positions[key] = poll.end
        except (frames.Unanswered, frames.Failure) as error:
            return f"unreadable: {key} on broker {state['leader']}: {error}"
        return None

    def _read_transactional_offsets(self) -> list[str]:
        for group in (it.name for it in self.history.transactions if it.name not in self.offsets):
            try:
                response = self.clients.router.coordinator(OFFSETS, group).call(
                    "StableOffsetFetch", group=group, topics=[{"name": PLAIN, "partitions": [0]}], stable=True)
            except frames.Unanswered as error:
                return [f"coordinator unavailable: {error}"]
            if errors := errors_in(response):
                return [f"hanging transaction: the offset of {group} gives {errors}"]
            self.offsets[group] = response["topics"][0]["partitions"][0]["offset"]
        return []

    def _check_members(self) -> list[str]:
        log = {(key.index, offset): value for (key, offset), value in self.log.items() if key.topic == PLAIN}
        unacknowledged = [line for it in self.clients.share_groups for line in it.unacknowledged(log)]
        return unacknowledged or [
            f"{line} ({it.group})" for it in self.clients.members.values() for line in history.check_consumed(list(it.consumed), log)]

    def _compare_replicas(self) -> list[str]:
        found = []
        for key, state in self.view.items():
            directories = {node_id: self.cluster[node_id].partition(key.topic, key.index) for node_id in state["replicas"]}
            if difference := self._compare_compacted(key, directories) if key.topic == COMPACTED else _compare(key, directories):
                found.append(f"diverged: {key}: {difference}")
        return found

    def _compare_compacted(self, key: Partition, directories: dict[int, Path]) -> str | None:
        """Each replica has its own cleaner, so they share only the latest record of each key."""
        latest = {self.history.writes[value].key: (offset, value) for (partition, offset), value in sorted(self.log.items()) if partition == key}
        for node_id, directory in directories.items():
            if missing := set(latest.values()) - set(replicas.records(directory)):
                return f"{node_id} lacks {sorted(missing)[:5]}"
        return None


def _compare(key: Partition, directories: dict[int, Path]) -> str | None:
    """Each replica deletes its old segments by itself."""
    starts = [min((int(it.stem) for it in directory.glob("*.log")), default=0) for directory in directories.values()]
    logs = {node_id: replicas.stored(it) for node_id, it in directories.items()}
    return replicas.difference(logs, max(starts) if key.topic in (TIERED, TRIMMED) else 0)
