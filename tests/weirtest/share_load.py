"""A share group and a streams group that run through faults, and the check of what their members were told."""

import collections
import contextlib
import random
from collections.abc import Iterable

from weirtest import frames
from weirtest.cluster import Cluster
from weirtest.kit import check
from weirtest.load import PARTITIONS, Worker
from weirtest.messages import Connection
from weirtest.sharing import ACCEPT, EARLIEST, GROUP_RESOURCE, RELEASE, Session, StreamsMember, acquired, partitions_of
from weirtest.wire import batches

DELIVERY_LIMIT, TIMEOUT_S = 5, 5
# Records at multiples of this offset are always released.
POISON_EVERY = 500
UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, COORDINATOR_ERRORS = 25, 110, (7, 14, 15, 16)
Place = tuple[int, int]


class GroupWorker(Worker):
    """One thread runs all members, so that their requests have one order."""

    pause = 0.2

    def __init__(self, cluster: Cluster, group: str, topic: str) -> None:
        self.cluster, self.group, self.topic = cluster, group, topic
        self.coordinator: Connection | None = None

    def step(self) -> None:
        try:
            if not self.coordinator and (nodes := self.cluster.reachable()):
                with contextlib.closing(Connection(random.choice(nodes).bootstrap, TIMEOUT_S)) as client:
                    if not (found := client.call("FindCoordinator", group=self.group))["error"]:
                        self.coordinator = Connection(f"{found['host']}:{found['port']}", TIMEOUT_S)
            if self.coordinator:
                self.work(self.coordinator)
        except (OSError, frames.Unanswered):
            self.coordinator = None

    def work(self, coordinator: Connection) -> None:
        raise NotImplementedError

    def must_rejoin(self, code: int) -> bool:
        if code in COORDINATOR_ERRORS:
            raise OSError("the coordinator has moved")
        check(code in (0, UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH), f"{self.group} got the error {code}")
        return code != 0


class ShareGroup(GroupWorker):
    def __init__(self, cluster: Cluster, topic: str) -> None:
        super().__init__(cluster, "share", topic)
        cluster.alter(self.group, EARLIEST | {"share.record.lock.duration.ms": 15_000}, GROUP_RESOURCE)
        self.epochs = {"first": 0, "second": 0}
        self.sessions: dict[tuple[str, str], Session] = {}
        self.acknowledged: set[Place] = set()
        self.confirmed: set[Place] = set()
        self.confirmations = [0] * PARTITIONS
        self.releases: collections.Counter[Place] = collections.Counter()

    def progress(self) -> list[int]:
        return list(self.confirmations)

    def work(self, coordinator: Connection) -> None:
        metadata = coordinator.ask("Metadata", topics=[{"name": self.topic}], allow_auto_topic_creation=False)
        leaders = {it["partition_index"]: it["leader_id"] for it in metadata["topics"][0]["partitions"]}
        for member, epoch in self.epochs.items():
            response = coordinator.ask("ShareGroupHeartbeat", group_id=self.group, member_id=member, member_epoch=epoch,
                                       subscribed_topic_names=[self.topic])
            self.epochs[member] = 0 if self.must_rejoin(response["error_code"]) else response["member_epoch"]
            for topic in response["assignment"]["topic_partitions"] if response["assignment"] else []:
                for broker in metadata["brokers"]:
                    if led := sorted(it for it in topic["partitions"] if leaders.get(it) == broker["node_id"]):
                        with contextlib.suppress(OSError):
                            self._consume(member, f"{broker['host']}:{broker['port']}", topic["topic_id"], led)

    def _consume(self, member: str, address: str, topic_id: bytes, partitions: list[int]) -> None:
        session = self.sessions.pop((member, address), None)
        if not session or session.partitions != partitions:
            session = Session(address, self.group, member, topic_id, partitions, TIMEOUT_S)
        response = session.fetch(max_wait_ms=10, max_records=2000)
        sent: dict[int, list[tuple[int, int, list[int]]]] = collections.defaultdict(list)
        stored = {(it["partition_index"], offset) for it in partitions_of(response)
                  for _, first, last, _ in batches(it["records"]) for offset in range(first, last + 1)}
        for place, count in sorted(acquired(response).items()):
            check(place in stored, f"{place} was acquired without its record")
            check(place not in self.confirmed, f"{place} was delivered after its confirmed acknowledgement")
            check(self.releases[place] < count <= DELIVERY_LIMIT, f"{place} has delivery count {count} after {self.releases[place]} releases")
            (index, offset), kinds = place, [ACCEPT if place[1] % POISON_EVERY else RELEASE]
            continues = sent[index] and sent[index][-1][1:] == (offset - 1, kinds)
            sent[index].append((sent[index].pop()[0] if continues else offset, offset, kinds))
            self.acknowledged.add(place)
        for index, code in session.acknowledge(sent).items() if sent else ():
            if code == 0:
                self.confirmations[index] += 1
                self.confirmed.update((index, it) for first, last, kinds in sent[index] if kinds == [ACCEPT] for it in range(first, last + 1))
                self.releases.update((index, offset) for offset, _, kinds in sent[index] if kinds == [RELEASE])
        if not response["error_code"]:
            self.sessions[member, address] = session

    def unacknowledged(self, records: Iterable[Place]) -> list[str]:
        self.lives()
        return [f"the share group has not acknowledged {place}" for place in records if place not in self.acknowledged][:10]


class StreamsGroup(GroupWorker):
    """Three processes with standby tasks. Whenever the assignment is complete, the third joins or leaves."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        super().__init__(cluster, "streams", topic)
        cluster.alter(self.group, {"streams.num.standby.replicas": 1, "streams.initial.rebalance.delay.ms": 0,
                                   "streams.assignment.interval.ms": 0}, GROUP_RESOURCE)
        # The source topic is the changelog, as for a table.
        subtopology = {"subtopology_id": "0", "source_topics": [topic], "state_changelog_topics": [{"name": topic}]}
        self.members = [StreamsMember(self.group, name, [subtopology]) for name in "abc"]
        self.rebalances = self.rounds = 0

    def progress(self) -> list[int]:
        return [self.rebalances]

    def work(self, coordinator: Connection) -> None:
        running = self.members[:3 - self.rebalances % 2]
        for member in self.members:
            if member in running or member.epoch:
                response = member.beat(coordinator, **({} if member in running else {"member_epoch": -1}))
                if self.must_rejoin(response["error_code"]):
                    member.epoch = 0
        self.rounds += 1
        if self.rounds % 25 == 0:
            # A JVM coordinator repeats an assignment whose response was lost only for a member that rejoins.
            for member in running:
                member.epoch = 0
        if all(it.epoch == running[0].epoch > 0 for it in running):
            active, standby = ([task for it in running for task in it.tasks(role)] for role in ("active_tasks", "standby_tasks"))
            check(len(active) == len(set(active)), f"a task has two active members: {active}")
            check(not any(it.tasks() & it.tasks("standby_tasks") for it in running), "a process has two copies of a task")
            self.rebalances += len(active) == len(standby) == PARTITIONS and all(it.tasks() for it in running)
