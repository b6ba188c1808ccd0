"""All clients of a run, and their history."""

import contextlib
import random
from collections.abc import Iterator

from weirtest.history import History
from weirtest.kit import WAIT, check, wait_until
from weirtest.load import Committer, GroupMember
from weirtest.randomized.consumer import Poller
from weirtest.randomized.deployment import Deployment
from weirtest.randomized.producer import Producer, Sender
from weirtest.randomized.schedule import PLAIN
from weirtest.randomized.transactions import Transactor
from weirtest.randomized.views import Router, Watcher
from weirtest.share_load import ShareGroup, StreamsGroup


class Clients:
    """`router` is for the operator's thread."""

    def __init__(self, cluster: Deployment, seed: int, has_members: bool) -> None:
        self.cluster, self.has_members, self.history, chance = cluster, has_members, History(), random.Random(seed)
        self.watchers = [Watcher(node).start() for node in cluster.brokers.values()]
        self.router, self.producer = Router(self.watchers), Producer(self._producer_id(), self.history, chance)
        self.transactor, self.committer = Transactor(Router(self.watchers), self.history, chance), Committer(cluster, PLAIN)
        self.committer.pause = 1
        self.members: dict[str, GroupMember] = {}
        self.share_groups: list[ShareGroup] = []
        self.streams_groups: list[StreamsGroup] = []
        self.workers = [self.transactor, self.committer, *(Sender(it, self.producer) for it in self.watchers),
                        *(Poller(it, self.history, chance) for it in self.watchers)]
        self.use_features()
        for worker in self.workers:
            worker.start()

    def _producer_id(self) -> int:
        with contextlib.closing(self.cluster[1].wire()) as client:
            return wait_until(lambda: not (it := client.call("InitProducerId", transactional_id=None, timeout_ms=1000))["error"] and it,
                              "a producer id")["id"]

    def use_features(self) -> None:
        """Call it when all brokers know the feature levels."""
        self.transactor.version = 2 if self.cluster.has_feature("transaction.version") else 1
        for protocol in ("classic", "consumer") if self.cluster.has_feature("group.version") else ("classic",):
            if self.has_members and protocol not in self.members:
                member = self.members[protocol] = GroupMember(self.cluster, PLAIN, protocol)
                member.pause = 1.5
                member.start()
        if self.has_members and not self.share_groups and self.cluster.has_feature("share.version"):
            self.share_groups.append(ShareGroup(self.cluster, PLAIN).start())
        if self.has_members and not self.streams_groups and self.cluster.has_feature("streams.version"):
            self.streams_groups.append(StreamsGroup(self.cluster, PLAIN).start())

    def check_alive(self) -> None:
        for worker in (*self.watchers, *self.workers, *self.members.values(), *self.share_groups, *self.streams_groups):
            worker.lives()

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """The history stands still. Group members go on, to reach the end of their topic."""
        with contextlib.ExitStack() as stack:
            for worker in self.workers:
                check(worker.turn.acquire(timeout=WAIT), f"{type(worker).__name__} does not finish its step")
                stack.callback(worker.turn.release)
            yield
