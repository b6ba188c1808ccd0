"""Many groups, wide subscriptions and large commits."""

import pytest

from weirtest import frames
from weirtest.batches import MIB
from weirtest.budgeted import Server, await_coordinator, check_committed, commit, create, each_partition, partitions_of
from weirtest.kit import equal


def topic_names(count):
    return [f"warehouse.public.table-{n:017}" for n in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("budget, count, width", [
    pytest.param(1024, 6000, 1, id="6000_of_one_offset", marks=pytest.mark.seconds(3)),
    pytest.param(None, 2000, 64, id="2000_of_64_offsets", marks=pytest.mark.seconds(3)),
])
def test_many(test, budget, count, width):
    with Server(test, budget) as server:
        client, groups = server.wire(), [f"export-{n:036}" for n in range(count)]
        create(client, "t", width)
        await_coordinator(client)
        for offset, group in enumerate(groups):
            commit(client, group, ["t"], width, offset)
        equal(sorted(g["group"] for g in client.call("ListGroups")["groups"]), groups, "ListGroups")
        described = client.call("DescribeGroups", groups=groups)["groups"]
        equal([(g["error"], g["state"]) for g in described], [(0, "Empty")] * count, "DescribeGroups")


@pytest.mark.seconds(6)
@pytest.mark.alone  # All members must join during the initial delay of 3 s.
def test_20_members_subscribe_to_1000_topics(test):
    def consumer_protocol(items, kind):
        return b"\0\0" + frames.encode(items, [kind], False) + b"\xff" * 4

    topics = topic_names(1000)
    protocols = [{"name": name, "metadata": consumer_protocol(topics, "str")} for name in ("range", "cooperative-sticky")]
    shares = [consumer_protocol([{"topic": topic, "partitions": [0]} for topic in topics[n::20]], (("topic", "str"), ("partitions", ["i32"])))
              for n in range(20)]
    with Server(test, 64, {"group.initial.rebalance.delay.ms": 3000}) as server:
        clients = [server.wire() for _ in shares]
        await_coordinator(clients[0])
        for client in clients:
            client.send("JoinGroup", group="wide", session_ms=120_000, rebalance_ms=120_000, member="", type="consumer", protocols=protocols)
        joins = [client.receive("JoinGroup") for client in clients]
        equal([(join["error"], join["generation"]) for join in joins], [(0, 1)] * 20, "(error, generation) of JoinGroup")
        plan = [{"member": join["member"], "assignment": share} for join, share in zip(joins, shares, strict=True)]
        for client, join in zip(clients, joins, strict=True):
            client.send("SyncGroup", group="wide", generation=1, member=join["member"], assignments=plan if join["members"] else [])
        equal([client.receive("SyncGroup")["assignment"] for client in clients], shares, "assignments")
        client = server.crash()
        await_coordinator(client)
        members = client.call("DescribeGroups", groups=["wide"])["groups"][0]["members"]
        equal(sorted(member["assignment"] for member in members), sorted(shares), "assignments after kill -9")


@pytest.mark.slow
@pytest.mark.parametrize("count", [
    pytest.param(40, id="one_commit_of_2000_partitions", marks=pytest.mark.seconds(4)),
    pytest.param(60, id="one_commit_of_3000_partitions", marks=pytest.mark.seconds(5)),
])
def test_follows_every_topic(test, count):
    with Server(test, 64) as server:
        client, topics = server.wire(), topic_names(count)
        partitions = [partition for topic in topics for partition in create(client, topic, 50)]
        equal(sorted(client.topics(topics)), topics, "Metadata")
        configs = client.call("DescribeConfigs", resources=[{"type": 2, "name": topic, "keys": None} for topic in topics], synonyms=False)
        equal([resource["error"] for resource in configs["resources"]], [0] * count, "DescribeConfigs")
        equal(client.offsets(partitions, -1), dict.fromkeys(partitions, 0), "ListOffsets")
        fetched = client.call("Fetch", replica=-1, max_wait_ms=10, min_bytes=1, max_bytes=50 * MIB, isolation=0, session=0, epoch=-1, rack="",
                              forgotten=[], topics=each_partition(topics, 50, leader_epoch=-1, offset=0, log_start=-1, max_bytes=MIB))
        equal([p["error"] for p in partitions_of(fetched)], [0] * len(partitions), "Fetch")
        await_coordinator(client)
        commit(client, "mirror", topics, 50, 7)
        client = server.crash()
        await_coordinator(client)
        check_committed(client, "mirror", topics, 50, 7)


@pytest.mark.slow
@pytest.mark.seconds(5)
def test_commit_metadata_that_fragments_the_heap(test):
    """Fills the pool with strings of one size, frees all but one in 32, and repeats with the next size."""
    def note(group, count, size):
        topics = each_partition(["t"], count, offset=1, leader_epoch=-1, metadata="m" * size)
        response = client.call("OffsetCommit", group=group, generation=-1, member="", topics=topics)
        return all(p["error"] == 0 for p in partitions_of(response))

    with Server(test, 64) as server:
        client = server.wire()
        create(client, "t", 32)
        await_coordinator(client)
        for size in (1792, 1280, 896, 640, 448, 320):
            count = 0
            while note(f"{size}-{count}", 32, size):
                count += 1
            equal([note(f"{size}-{n}", 31, 0) for n in range(count)], [True] * count, "commits of existing groups")
        commit(client, "1792-0", ["t"], 32, 2)
