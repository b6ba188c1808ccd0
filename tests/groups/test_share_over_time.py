"""What the members of a share group get over time: added partitions, backlogs, moved replicas, and other groups beside them."""

import base64
import collections
import functools
import select
import time

import pytest

from tier.partition import health
from weirtest import batches, frames, log_dirs
from weirtest.brokers import NO_SYNCS
from weirtest.budgeted import Server, create
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection
from weirtest.sharing import ACCEPT, ENABLED, GROUP_RESOURCE, REJECT, RELEASE, Session, accept_all, acquired, configure, partitions_of, start_at
from weirtest.weir import SLOW_DISK, preloaded

pytestmark = pytest.mark.external
STATE_TOPIC, DEAD_LETTERS = "__share_group_state", {"errors.deadletterqueue.group.enable": "true"}
ONE_STATE_PARTITION = ENABLED | {"share.coordinator.state.topic.num.partitions": 1, "offsets.topic.num.partitions": 1}
COORDINATOR_NOT_AVAILABLE, SESSION_LIMIT_REACHED = 15, 133


def write(client, topic, partitions, count=10):
    for index in partitions:
        equal(client.produce(topic, index, batches.build([b"job"] * count))[0], 0, "Produce")


def prepare(server, partitions=1, count=10):
    """The topic t with one batch in each partition, and the group g at its start."""
    client = Connection(server.bootstrap)
    create(client, "t", partitions)
    write(client, "t", range(partitions), count)
    start_at(client, "g", "t", dict.fromkeys(range(partitions), 0))
    return client, client.topics()["t"][0]


def start_offsets(client, group):
    response = client.ask("DescribeShareGroupOffsets", groups=[{"group_id": group, "topics": None}])
    return [it["start_offset"] for topic in response["groups"][0]["topics"] for it in topic["partitions"]]


def drain(session, count):
    """Takes and accepts at least `count` records, and returns their delivery counts."""
    taken = {}
    while len(taken) < count:
        response = session.take()
        taken |= acquired(response)
        equal(set(session.acknowledge(accept_all(response)).values()), {0}, "the acknowledgements")
    return taken


def test_an_added_partition_is_delivered_from_its_start(test):
    def join(count):
        def assigned():
            client.find_coordinator("g")
            response = client.ask("ShareGroupHeartbeat", group_id="g", member_id="a", subscribed_topic_names=["t"])
            return sum(len(it["partitions"]) for it in (response["assignment"] or {}).get("topic_partitions", ()))
        wait_until(lambda: assigned() == count, f"{count} partitions")
        return Session(server.bootstrap, "g", "a", client.topics()["t"][0], range(count))

    def add(count):
        response = client.ask("CreatePartitions", topics=[{"name": "t", "count": count, "assignments": None}], timeout_ms=60_000)
        equal(response["results"][0]["error_code"], 0, "CreatePartitions")
        write(client, "t", [count - 1])
    with Server(test, 64, ONE_STATE_PARTITION) as server:
        client = Connection(server.bootstrap)
        create(client, "t")
        write(client, "t", [0])
        join(1)
        add(2)
        equal(drain(join(2), 10), {(1, offset): 1 for offset in range(10)}, "the records of a running group")
        client.ask("ShareGroupHeartbeat", group_id="g", member_id="a", member_epoch=-1)
        add(3)
        server.crash()
        client = Connection(server.bootstrap)
        equal(drain(join(3), 10), {(2, offset): 1 for offset in range(10)}, "the records of a group that was stopped")
    test.prove("added partitions begin at offset 0, and the topic's first one at its end")


def test_a_backlog_does_not_delay_the_start_of_another_partition(test):
    with Server(test, 64, ONE_STATE_PARTITION) as server:
        client, topic = prepare(server, 2)
        start_at(client, "g", "t", {1: -1})
        session = Session(server.bootstrap, "g", "a", topic)
        session.take(max_records=1, share_acquire_mode=1)
        # A new session begins with partition 0, which fills its first response.
        equal(acquired(Session(server.bootstrap, "g", "b", topic, [0, 1]).take(max_records=1, share_acquire_mode=1)), {(0, 1): 1}, "the record")
        wait_until(lambda: start_offsets(client, "g") == [0, 10], "the start of the second partition")
    test.prove("a partition that begins at its end does so at the first fetch that names it")


def test_partitions_with_a_backlog_take_turns(test):
    with Server(test, 64, ONE_STATE_PARTITION) as server:
        _, topic = prepare(server, 6, 1500)
        # Partition 6 does not exist, and has an error in each response.
        for partitions in ([0, 1], [0, 1, 2], [2, 3, 4, 5], [0, 1, 2, 3, 4, 5], [3, 4, 6]):
            session, backlogs = Session(server.bootstrap, "g", "a", topic, partitions), set(partitions) - {6}
            for others in range(4):
                def fetch(session=session, others=others):
                    response = session.take(max_records=2, share_acquire_mode=1)
                    session.acknowledge(accept_all(response))
                    for _ in range(others):
                        session.acknowledge({})
                    return next(iter(acquired(response)))[0]
                waiting = set(backlogs)
                wait_until(lambda it=waiting: it.discard(fetch()) or not it, f"records of each of {partitions}", pause=0)
                turns = collections.Counter(fetch() for _ in range(2 * len(partitions)))
                check(all(turns[it] >= 2 for it in backlogs), f"with {others + 1} acknowledgements for each fetch, the turns are {turns}")
    test.prove("each partition comes first in its turn, whatever a member sends between its fetches")


def test_locks_survive_a_move_between_log_directories(test):
    directories = [test.scratch / "first", test.scratch / "second"]
    with Server(test, 64, ONE_STATE_PARTITION | {"log.dirs": ",".join(map(str, directories))}) as server:
        client, topic = prepare(server)
        first, second = (Session(server.bootstrap, "g", name, topic) for name in "ab")
        held = first.take()
        log_dirs.move_all(server, directories)
        write(client, "t", [0])
        equal(acquired(second.take()), {(0, offset): 1 for offset in range(10, 20)}, "the second member's records")
        equal(first.acknowledge(accept_all(held)), {0: 0}, "the first member's acknowledgement")

        # As after a fetch that failed during the move, this session has the partition but has not opened it.
        leaving = Session(server.bootstrap, "g", "b", topic)
        leaving.fetch(max_records=0)
        leaving.acknowledge({}, share_session_epoch=-1)
        equal(set(acquired(first.fetch(max_wait_ms=10_000))), {(0, offset) for offset in range(10, 20)}, "the records of the member that left")
    test.prove("a member keeps its records while their replica moves, and releases them when it leaves")


@pytest.mark.seconds(12)
def test_dead_letters_follow_the_configs_of_their_topic(test):
    def reject(name, config, sent, repair=None):
        create(client, name)
        create(client, f"dlq.{name}", 1, DEAD_LETTERS | config)
        configure(client, name, {"errors.deadletterqueue.topic.name": f"dlq.{name}", "errors.deadletterqueue.copy.record.enable": "true",
                                 "share.delivery.count.limit": 2})
        start_at(client, name, name, {0: 0})
        session = Session(server.bootstrap, name, "a", client.topics()[name][0])
        for offset, (key, kind) in enumerate(sent):
            equal(client.produce(name, 0, frames.batch([b"job"], batches.now_ms(), key=key)), (0, offset), "Produce")
            for it in (RELEASE, kind):
                session.take()
                equal(session.acknowledge({0: [(offset, offset, [it])]}), {0: 0}, "the acknowledgement")
        if repair:
            server.said_soon("WARN", f'the dead letter of group "{name}"', "is pending")
            equal(client.delete_records(name, 0, 1), (0, 1), "DeleteRecords")
            session.fetch(max_wait_ms=0)
            equal((start_offsets(client, name), "dead_letters" in health(server)["problems"]), ([0], True), "the start offset and /health")
            equal(client.alter(*repair)[0], 0, "the repair")
        wait_until(lambda: start_offsets(client, name) == [len(sent)], "the end of the records")
        return client.offset_for(f"dlq.{name}", 0, -1)[1], client.fetch(f"dlq.{name}", 0, 0)[-1]
    with Server(test, 64, ONE_STATE_PARTITION) as server:
        client = Connection(server.bootstrap)
        for codec in ("gzip", "snappy", "lz4", "zstd"):
            _, batch = reject(codec, {"compression.type": codec, "message.timestamp.type": "LogAppendTime"}, [(None, REJECT)])
            equal((batches.CODECS[batch[22] & 7], bool(batch[22] & 8)), (codec, True), "the codec and the append time")
        count, letters = reject("causes", {}, [(None, REJECT), (None, RELEASE)])
        check(count == 2 and 0 < letters.find(b"rejected by client") < letters.find(b"delivery count exceeded"), letters)
        count, letters = reject("compacted", {"cleanup.policy": "compact"}, [(None, REJECT), (b"its key", REJECT)])
        check(count == 2 and b"compacted-0-0" in letters and b"its key" in letters, letters)
        for name, config in ("small", {"max.message.bytes": 100}), ("closed", dict.fromkeys(DEAD_LETTERS, "false")):
            repair = f"dlq.{name}", DEAD_LETTERS | {"cleanup.policy": "delete", "max.message.bytes": 10_000}
            equal(reject(name, config, [(None, REJECT)], repair)[0], 1, f"dead letters once the {name} topic takes them")
        repair = "dropped", {"errors.deadletterqueue.topic.name": ""}, GROUP_RESOURCE
        equal(reject("dropped", {"max.message.bytes": 100}, [(None, REJECT)], repair)[0], 0, "dead letters of a group that wants none")
    test.prove("the topic's configs apply, a dead letter stays pending until it can be written, and a rejection in the last delivery is named")


def test_more_partitions_than_fit_are_all_delivered(test):
    with Server(test, 32, ONE_STATE_PARTITION) as server:
        client, sessions = Connection(server.bootstrap), []
        create(client, "t", 100)
        topic = client.topics()["t"][0]
        while len(sessions) < 20:
            start_at(client, group := f"g{len(sessions)}", "t", dict.fromkeys(range(100), 0))
            sessions.append(Session(server.bootstrap, group, "a", topic, range(100)))
            equal(sessions[-1].fetch()["error_code"], 0, f"the session of {group}")
        check(server.said("no memory to open a share partition"), "2,000 share partitions fit")
        write(client, "t", range(100), 1)
        for session in (sessions[-1], sessions[0]):
            equal(drain(session, 100), {(index, 0): 1 for index in range(100)}, "the records")
    test.prove("idle share partitions keep no session out, and give up their memory without losing a record")


@pytest.mark.parametrize("limit", [30, 100_000])
def test_a_member_returns_whatever_other_groups_hold(test, limit):
    with Server(test, 32, ONE_STATE_PARTITION | {"group.share.max.share.sessions": limit, "group.share.max.size": 10}) as server:
        client, topic = prepare(server, 3)
        member, greedy = (Session(server.bootstrap, "g", name, topic, range(3)) for name in "ab")
        drain(member, 30)
        member.client.close()
        wait_until(lambda: server.metric("weir_share_sessions") == server.metric("weir_share_partitions") == 0, "the end of the session")
        for name_bytes in (10_000, 10):
            for number in range(2000):
                greedy.names, greedy.epoch = {"group_id": f"{number:0{name_bytes}}", "member_id": "b"}, 0
                if code := greedy.fetch(max_records=0)["error_code"]:
                    break
            equal(code, SESSION_LIMIT_REACHED, f"after {number} sessions")
        write(client, "t", range(3))
        member, held = Session(server.bootstrap, "g", "restarted", topic, range(3)), {}
        equal(member.fetch(max_records=0)["error_code"], 0, "the restarted member's session")
        wait_until(lambda: held.update(acquired(member.take())) or len(held) == 30, "the records of all partitions")
    test.prove("a restarted member gets its session and its partitions while new groups are refused")


def test_the_state_topic_is_synced_before_it_is_pruned(test):
    hold, held = test.scratch / "hold", test.scratch / "held"
    prefix = preloaded(test, SLOW_DISK.replace("t-0", f"{STATE_TOPIC}-0"), HOLD=hold, HELD=held)
    with Server(test, 64, ONE_STATE_PARTITION | NO_SYNCS | {"share.coordinator.state.topic.prune.interval.ms": 50}, prefix=prefix) as server:
        client, topic = prepare(server)
        hold.touch()
        # Reading the state writes a snapshot, which replaces the first one.
        Session(server.bootstrap, "g", "a", topic).take()
        wait_until(held.exists, "the sync of the snapshot")
        time.sleep(0.5)
        equal(client.offset_for(STATE_TOPIC, 0, -2), (0, 0), "the log start during the sync")
        hold.unlink()
        wait_until(lambda: client.offset_for(STATE_TOPIC, 0, -2) == (0, 1), "the pruning")
    test.prove("the log start passes a snapshot only when its successor is durable")


@pytest.mark.seconds(8)
def test_a_refused_state_write_is_repeated(test):
    def state(api, group, **partition):
        response = client.ask(f"{api}ShareGroupState", group_id=group, topics=[{"topic_id": topic, "partitions": [partition]}])
        return response["results"][0]["partitions"][0]["error_code"]

    def accept_odd_offsets(index):
        session = Session(server.bootstrap, "g", str(index), topic, [index])
        equal(len(acquired(session.take())), 400, "the records")
        return session, functools.partial(session.begin_fetch, {index: [(it, it, [ACCEPT]) for it in range(1, 400, 2)]}, max_records=0)
    # On a busy machine, filling the memory takes longer than the default lock lasts.
    long_locks = {"group.share.record.lock.duration.ms": 600_000, "group.share.max.record.lock.duration.ms": 600_000}
    with Server(test, 32, ONE_STATE_PARTITION | long_locks) as server:
        client, topic = prepare(server, 2, 400)
        (first, begin_first), (second, begin_second) = accept_odd_offsets(0), accept_odd_offsets(1)
        fillers = [f"filler-{number}" for number in range(400)]
        equal({state("Initialize", it, start_offset=0) for it in fillers}, {0}, "the other groups")
        unused = iter(fillers)
        for count in (2000, 200, 20):
            spans = [{"first_offset": 2 * it, "last_offset": 2 * it, "delivery_state": 2, "delivery_count": 1} for it in range(count)]
            equal(next(filter(None, (state("Write", it, state_batches=spans) for it in unused)), 0), COORDINATOR_NOT_AVAILABLE, "the refusal")
        begin_first()
        begin_second()
        equal(select.select([first.client.socket, second.client.socket], [], [], 1.5)[0], [], "responses without a stored state")

        # The rest of the acknowledgements makes the update small enough.
        rest = Session(server.bootstrap, "g", "0", topic)
        rest.epoch = first.epoch
        equal(rest.acknowledge({0: [(it, it, [ACCEPT]) for it in range(0, 400, 2)]}), {0: 0}, "the other offsets")
        equal({state("Delete", it) for it in fillers[:10]}, {0}, "the deletions")
        equal([partitions_of(it.client.finish())[0]["acknowledge_error_code"] for it in (first, second)], [0, 0], "the delayed acknowledgements")
        equal({state("Delete", it) for it in fillers[10:]}, {0}, "the deletions")
        server.crash()
        equal(set(drain(Session(server.bootstrap, "g", "c", topic, [0, 1]), 200)), {(1, it) for it in range(0, 400, 2)}, "the records after kill -9")
    test.prove("an acknowledgement waits while the coordinator lacks memory, and is stored when it has shrunk or memory is free")


def state_partition(group, topic_id, index, count):
    key = f"{group}:{base64.urlsafe_b64encode(topic_id).decode().rstrip('=')}:{index}"
    return (functools.reduce(lambda code, it: 31 * code + ord(it), key, 0) & 0x7FFFFFFF) % count


@pytest.mark.jvm
@pytest.mark.seconds(15)
def test_a_reassignment_and_a_stalled_follower_leave_a_group_alone(test):
    with Cluster(test, [WEIR] * 3, controller_properties={"broker.session.timeout.ms": 120_000}) as cluster:
        # Broker 3 follows one partition of the state, and the dead letters of the noisy group.
        for name, assignment, config in (
                (STATE_TOPIC, [[2, 1], [2, 3]], {"retention.ms": -1}), ("__consumer_offsets", [[1]], {"cleanup.policy": "compact"}),
                ("noisy", [[1]] * 48, None), ("quiet", [[1, 2]], None), ("dlq.noisy", [[2, 3]], DEAD_LETTERS), ("dlq.quiet", [[2]], DEAD_LETTERS)):
            cluster.create_topic(assignment, config, name)
        client, sessions = Connection(cluster[1].bootstrap), {}
        ids = {name: client.topics()[name][0] for name in ("noisy", "quiet")}
        quiet_group = next(it for it in ("quiet0", "quiet1") if state_partition(it, ids["quiet"], 0, 2) == 0)
        for topic, group, count in (("noisy", "noisy", 48), ("quiet", quiet_group, 1)):
            configure(client, group, {"errors.deadletterqueue.topic.name": f"dlq.{topic}", "share.record.lock.duration.ms": 60_000})
            write(client, topic, range(count), 1)
            start_at(client, group, topic, dict.fromkeys(range(count), 0))
            sessions[topic], held = Session(cluster[1].bootstrap, group, "a", ids[topic], range(count)), 0
            while held < count:
                held += len(acquired(sessions[topic].take()))

        cluster.reassign("quiet", 0, [1])
        write(client, "quiet", [0], 1)
        equal(acquired(Session(cluster[1].bootstrap, quiet_group, "b", ids["quiet"]).take()), {(0, 1): 1}, "another member's records")

        cluster[3].pause()
        sessions["noisy"].begin_fetch({index: [(0, 0, [REJECT])] for index in range(48)}, max_records=0)
        time.sleep(1)
        wait_until(lambda: float(cluster[1].metrics()['weir_memory_use_bytes{use="share calls"}']) > 0, "stalled writes in their own budget")
        equal(sessions["quiet"].acknowledge({0: [(0, 0, [REJECT])]}), {0: 0}, "the quiet group's acknowledgement")
        other = Connection(cluster[2].bootstrap)
        wait_until(lambda: other.offset_for("dlq.quiet", 0, -1) == (0, 1), "its dead letter")
        # A stalled request holds its connection until it times out.
        timed_out = "a request to a share coordinator failed"
        check(not cluster[1].said(timed_out), "the quiet group has waited for a stalled request")
        wait_until(lambda: cluster[1].said(timed_out), "the timeout of a stalled request")
        equal(other.offset_for("dlq.noisy", 0, -1), (0, 0), "the noisy group's dead letters")
        cluster[3].resume()
        wait_until(lambda: other.offset_for("dlq.noisy", 0, -1)[1] >= 48, "the noisy group's dead letters")
        test.prove("locks survive a new leader epoch; beside 48 stalled partitions, a rejection reaches its topic before any of them times out")
