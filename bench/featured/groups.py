"""Rows for offsets and for each kind of group."""

import base64
import collections
import contextlib
import functools
import itertools
import uuid
from collections.abc import Callable, Hashable, Iterator, Sequence

from featured.requests import Repeated, without_errors
from featured.row import Row
from featured.server import Server
from paired import Figures, Turn
from weirtest import batches, frames, sharing
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection, Message

REBALANCE_IN_PROGRESS = 27
PARTITIONS_PER_MEMBER = 3
SHARE_FETCHES = 200


def member_id() -> str:
    return base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")


def commit_request(server: Server, group: str, topic: str, partitions: int) -> Repeated:
    """Commits each partition's index as its offset."""
    offsets = [{"partition_index": index, "committed_offset": index} for index in range(partitions)]
    return Repeated(server.client, "OffsetCommit", lambda it: equal(len(it["topics"][0]["partitions"]), partitions, "committed partitions"),
                    group_id=group, topics=[{"topic_id": server.topic_id(topic), "partitions": offsets}])


def commits(server: Server, partitions: int) -> Iterator[Turn]:
    with server.topic(partitions) as topic:
        yield functools.partial(server.repeat, commit_request(server, server.new_group(), topic, partitions))


def fetching_offsets(server: Server, partitions: int) -> Iterator[Turn]:
    def verify(response: Message) -> None:
        equal(sorted(it["committed_offset"] for it in response["groups"][0]["topics"][0]["partitions"]), list(range(partitions)), "the offsets")

    with server.topic(partitions) as topic:
        commit_request(server, group := server.new_group(), topic, partitions)()
        wanted = [{"topic_id": server.topic_id(topic), "partition_indexes": list(range(partitions))}]
        yield functools.partial(server.repeat, Repeated(server.client, "OffsetFetch", verify, groups=[{"group_id": group, "topics": wanted}]))


def classic(server: Server, size: int) -> Iterator[Turn]:
    """In each rebalance, all members join with new user data, sync, and send a heartbeat."""
    def join(client: Connection) -> None:
        subscription = frames.encode({"version": 0, "topics": ["orders"], "data": next(serials).to_bytes(8)},
                                     (("version", "i16"), ("topics", ["str"]), ("data", "bytes")), False)
        client.send("JoinGroup", group=group, session_ms=1_800_000, rebalance_ms=60_000, member=names[client]["member"], type="consumer",
                    protocols=[{"name": "range", "metadata": subscription}])

    def rebalance(joining: Sequence[Connection]) -> None:
        for client in joining:
            join(client)
        joined = {client: client.receive("JoinGroup") for client in names}
        for client, it in joined.items():
            equal(it["error"], 0, "the error code of JoinGroup")
            names[client] = {"group": group, "generation": it["generation"], "member": it["member"]}
            client.send("SyncGroup", **names[client], assignments=[{"member": each["member"], "assignment": bytes(40)} for each in it["members"]])
        for client in names:
            equal(client.receive("SyncGroup")["assignment"], bytes(40), "the assignment")
            equal(client.call("Heartbeat", **names[client])["error"], 0, "the error code of Heartbeat")

    def is_rebalancing(client: Connection) -> bool:
        return bool(client.call("Heartbeat", **names[client])["error"] == REBALANCE_IN_PROGRESS)

    group, serials = server.new_group(), itertools.count()
    names: dict[Connection, Message] = {}
    with contextlib.ExitStack() as stack:
        for _ in range(size):
            earlier = list(names)
            names[newcomer := stack.enter_context(contextlib.closing(Connection(server.address)))] = {"member": ""}
            join(newcomer)
            if earlier:
                wait_until(functools.partial(is_rebalancing, earlier[0]), "the rebalance", pause=0.001)
            rebalance(earlier)
        yield lambda: server.repeat(lambda: rebalance(list(names)))


class ConsumerMember:
    """A member of KIP-848 that takes up and gives up partitions at once. It has the methods of `sharing.StreamsMember`."""

    def __init__(self, group: str, topic: str) -> None:
        self.names, self.topic, self.epoch = {"group_id": group, "member_id": member_id()}, topic, 0
        self.owned: list[Message] = []

    def tasks(self) -> set[Hashable]:
        return {index for it in self.owned for index in it["partitions"]}

    def beat(self, client: Connection, **fields: object) -> Message:
        joining = {} if self.epoch else {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": [self.topic]}
        response = client.ask("ConsumerGroupHeartbeat", **{**self.names, **joining, "member_epoch": self.epoch, "topic_partitions": self.owned,
                                                           **fields})
        self.epoch = response["member_epoch"]
        if response["assignment"]:
            self.owned = response["assignment"]["topic_partitions"]
        return response


type Member = ConsumerMember | sharing.StreamsMember


def streams_member(group: str, topic: str) -> Member:
    return sharing.StreamsMember(group, member_id(), [{"subtopology_id": "0", "source_topics": [topic]}])


def settle(client: Connection, members: Sequence[Member]) -> None:
    """Sends heartbeats until each member has its share of the partitions."""
    def is_settled() -> bool:
        for member in members:
            without_errors("a heartbeat", member.beat(client))
        shares = [it.tasks() for it in members]
        return {len(it) for it in shares} == {PARTITIONS_PER_MEMBER} and len(set().union(*shares)) == len(members) * PARTITIONS_PER_MEMBER
    wait_until(is_settled, "an even assignment", pause=0)


def replacing_members(server: Server, size: int, new_member: Callable[[str, str], Member]) -> Iterator[Turn]:
    """In each rebalance, the oldest member leaves and a new one joins."""
    def replace() -> None:
        without_errors("leaving", members.popleft().beat(server.client, member_epoch=-1))
        members.append(new_member(group, topic))
        settle(server.client, members)

    with server.topic(size * PARTITIONS_PER_MEMBER) as topic:
        group = server.new_group()
        members = collections.deque(new_member(group, topic) for _ in range(size))
        settle(server.client, members)
        yield functools.partial(server.repeat, replace)


def describing_groups(server: Server, count: int) -> Iterator[Turn]:
    with server.topic(2 * PARTITIONS_PER_MEMBER) as topic:
        groups = [server.new_group() for _ in range(count)]
        for group in groups:
            settle(server.client, [ConsumerMember(group, topic) for _ in range(2)])
        request = Repeated(server.client, "ConsumerGroupDescribe",
                           lambda it: equal([len(group["members"]) for group in it["groups"]], [2] * count, "the members"), group_ids=groups)
        yield functools.partial(server.repeat, request, count)


def share_session(server: Server, topic: str) -> sharing.Session:
    sharing.start_at(server.client, group := server.new_group(), topic, {0: 0})
    return sharing.Session(server.address, group, member_id(), server.topic_id(topic))


def share(server: Server, records: int) -> Iterator[Turn]:
    """Each fetch acquires one batch, and accepts the one before."""
    def work() -> int:
        accepted: sharing.Acknowledgements = {}
        left = records * SHARE_FETCHES
        while left:
            accepted = sharing.accept_all(without_errors("ShareFetch", session.fetch(
                accepted, max_wait_ms=30_000, max_bytes=len(batch), max_records=records, batch_size=records)))
            check(accepted, "a fetch has acquired nothing")
            left -= sum(last - first + 1 for first, last, _ in accepted[0])
        equal(session.acknowledge(accepted), {0: 0}, "the error codes of ShareAcknowledge")
        return records * SHARE_FETCHES

    def turn() -> Figures:
        server.append([topic], 1, batch, SHARE_FETCHES)
        return server.measure(work)

    batch = batches.build([bytes(100)] * records)
    with server.topic(1) as topic, contextlib.closing((session := share_session(server, topic)).client):
        yield turn


ROWS = [
    Row("offset commits", "request", "partitions: {}", (1, 100), commits),
    Row("fetching offsets", "request", "partitions: {}", (1, 100), fetching_offsets),
    Row("classic group", "rebalance", "members: {}", (2, 30), classic),
    Row("consumer group", "rebalance", "members: {}", (2, 30), functools.partial(replacing_members, new_member=ConsumerMember)),
    Row("streams group", "rebalance", "members: {}", (2, 30), functools.partial(replacing_members, new_member=streams_member)),
    Row("share group", "record", "records per fetch: {}", (10, 500), share),
    Row("describing groups", "group", "groups: {}", (1, 50), describing_groups),
]
