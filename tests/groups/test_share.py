"""Share groups on a standalone server: locks, restarts, dead letters, large and remote batches, and the memory bounds."""

import json
import selectors
import time

import pytest

from weirtest import batches, brokers, logins, stores, tiered
from weirtest.budgeted import Server, await_coordinator, create
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection
from weirtest.sharing import (
    ACCEPT,
    EARLIEST,
    ENABLED,
    REJECT,
    RELEASE,
    RENEW,
    Session,
    StreamsMember,
    accept_all,
    acquired,
    configure,
    partitions_of,
    start_at,
)

pytestmark = pytest.mark.external
UNSUPPORTED_VERSION, INVALID_RECORD_STATE, SESSION_LIMIT_REACHED = 35, 121, 133


def prepare(server, partitions=1, records=10, config=None):
    """The topic t with one batch in each partition, and the group g at its start."""
    client = Connection(server.bootstrap)
    create(client, "t", partitions, config)
    batch = batches.build([b"value %d" % n for n in range(records)])
    for index in range(partitions if records else 0):
        equal(client.produce("t", index, batch)[0], 0, "Produce")
    start_at(client, "g", "t", dict.fromkeys(range(partitions), 0))
    return client, client.topics()["t"][0]


def test_features_locks_and_restarts(test):
    pruning = {"share.coordinator.state.topic.prune.interval.ms": 100, "share.coordinator.state.topic.num.partitions": 1}
    with Server(test, 64, ENABLED | pruning | {"log.dirs.format.release": "4.0"}) as server:
        equal(Session(server.bootstrap, "g", "a", bytes(16)).fetch()["error_code"], UNSUPPORTED_VERSION, "before the upgrade")
        logins.weir("features", "-b", server.bootstrap, "--upgrade", "--feature", "share.version=2")
        client, topic = prepare(server)
        first, second, third = (Session(server.bootstrap, "g", name, topic) for name in "abc")
        equal(len(acquired(first.take())), 10, "acquired records")
        equal(first.acknowledge({0: [(1, 3, [ACCEPT, REJECT, ACCEPT]), (6, 9, [ACCEPT])]}), {0: 0}, "acknowledgements")
        configure(client, "g", {"share.record.lock.duration.ms": 1000})
        equal(first.acknowledge({0: [(4, 4, [RENEW])]}, is_renew_ack=True), {0: 0}, "a renewal with the shorter duration")
        equal(acquired(second.take()), {(0, 4): 2}, "after the lock's expiry")
        equal(first.acknowledge({0: [(4, 4, [ACCEPT])]}), {0: INVALID_RECORD_STATE}, "a late acknowledgement")
        configure(client, "g", {"share.record.lock.duration.ms": 60_000})
        equal(third.acknowledge(accept_all(third.take())), {0: 0}, "its third delivery")
        first.client.close()
        equal(acquired(third.take()), {(0, 0): 2, (0, 5): 2}, "after a closed connection")
        wait_until(lambda: client.offset_for("__share_group_state", 0, -2)[1] > 0, "the pruning of the state topic")
        server.kill()
        server.start()
        equal(acquired(Session(server.bootstrap, "g", "d", topic).take()), {(0, 0): 2, (0, 5): 2}, "after kill -9")
        shown = test.run(brokers.BINARY, "group", "-b", server.bootstrap, "--describe", "--all-groups", "--format", "json")
        equal([(it["type"], it["lag"]) for it in json.loads(shown)], [("share", 2)], "weir group")
    test.prove("locks expire, are renewed and end with their connection; acknowledgements survive pruning and kill -9")


def test_new_records_with_the_offsets_of_lost_ones_are_delivered(test):
    with Server(test, 64, ENABLED | brokers.NO_SYNCS) as server:
        _, topic = prepare(server)
        member = Session(server.bootstrap, "g", "a", topic)
        equal(member.acknowledge(accept_all(member.take())), {0: 0}, "acknowledgements")
        server.kill()
        (server.data / "t-0" / f"{0:020}.log").write_bytes(b"")
        server.start()
        equal(Connection(server.bootstrap).produce("t", 0, batches.build([b"new"] * 10))[0], 0, "Produce")
        equal(len(acquired(Session(server.bootstrap, "g", "b", topic).take())), 10, "acquired records")
    test.prove("after a power failure has emptied the log, the group continues at its new end")


def test_transactions_and_dead_letters(test):
    from confluent_kafka import Consumer, Producer, TopicPartition
    with Server(test, 64, ENABLED | {"errors.deadletterqueue.auto.create.topics.enable": "true", "transaction.state.log.num.partitions": 1}) as server:
        client, topic = prepare(server, records=0)
        configure(client, "g", {"share.isolation.level": "read_committed", "share.delivery.count.limit": 2,
                                "errors.deadletterqueue.topic.name": "dlq.g", "errors.deadletterqueue.copy.record.enable": "true"})
        producer = Producer({"bootstrap.servers": server.bootstrap, "transactional.id": "p", "compression.type": "zstd"})
        producer.init_transactions(60)
        for end in (producer.abort_transaction, producer.commit_transaction, producer.flush):
            producer.begin_transaction()
            for key in (b"rejected", b"released"):
                producer.produce("t", key * 100, key)
            producer.flush(60)
            end(60)
        session = Session(server.bootstrap, "g", "a", topic)
        equal([offset for _, offset in acquired(session.take())], [2, 3, 4, 5], "the committed records and two markers")
        session.acknowledge({0: [(2, 5, [0, REJECT, RELEASE, 0])]})
        equal(acquired(session.take()), {(0, 4): 2}, "the released record")
        session.acknowledge({0: [(4, 4, [RELEASE])]})
        wait_until(lambda: client.offset_for("dlq.g", 0, -1) == (0, 2), "two dead letters")
        consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "reader"})
        consumer.assign([TopicPartition("dlq.g", 0, 0)])
        equal([(it.key(), it.value(), [value for _, value in it.headers()][:5]) for it in consumer.consume(2, 60)],
              [(b"rejected", b"rejected" * 100, [b"t", b"0", b"3", b"g", b"1"]), (b"released", b"released" * 100, [b"t", b"0", b"4", b"g", b"2"])],
              "the dead letters")
        equal(acquired(session.fetch()), {}, "further records")
    test.prove("aborted and open transactions are not delivered; rejected and exhausted records reach the dead-letter topic")


@pytest.mark.parametrize(("of_offsets", "of_state"), [(1, 2), (4, 3)])
def test_compressed_coordinator_batches(test, of_offsets, of_state):
    codecs = {"offsets.topic.compression.codec": of_offsets, "offsets.topic.num.partitions": 1,
              "share.coordinator.state.topic.compression.codec": of_state, "share.coordinator.state.topic.num.partitions": 1}
    with Server(test, 64, ENABLED | codecs) as server:
        client, topic = prepare(server)
        equal(client.commit("offsets", "t", 0, 7), 0, "OffsetCommit")
        first_batches = [client.fetch(name, 0, 0)[-1] for name in ("__consumer_offsets", "__share_group_state")]
        equal([batch[22] & 7 for batch in first_batches], [of_offsets, of_state], "the codecs")
        server.kill()
        server.start()
        client = Connection(server.bootstrap)
        wait_until(lambda: client.committed("offsets", "t", 0) == (0, 7), "the committed offset")
        equal(len(acquired(Session(server.bootstrap, "g", "a", topic).take())), 10, "the records from the stored start offset")
    test.prove("the group and share coordinators write and replay batches with the configured codecs")


def test_remote_batches_and_the_reset_by_duration(test):
    with tiered.Tiered(test, stores.Directory(test.scratch / "store"), ENABLED) as server:
        client = Connection(server.bootstrap)
        tiered.tiered_topic(client, "t")
        sent = [batches.build(batches.random_values(300_000, 100_000), batches.now_ms() - (7_200_000 if n < 2 else 0)) for n in range(10)]
        tiered.produce_all(client, "t", 0, sent)
        tiered.await_offloaded(server, "t")
        configure(client, "g", {"share.auto.offset.reset": "by_duration:PT1H"})
        start_at(client, "g", "t", {0: -1})
        sessions = [Session(server.bootstrap, "g", name, client.topics()["t"][0]) for name in "ab"]
        for number, batch in enumerate(sent[2:]):
            check(batches.same(partitions_of(sessions[number % 2].take(max_records=1))[0]["records"], batch), f"batch {number} differs")
    test.prove("two members take turns through remote and local segments, from the first record of the last hour")


def test_a_batch_larger_than_the_budget(test):
    with Server(test, 64, ENABLED) as server:
        client, topic = prepare(server, records=0, config={"max.message.bytes": 100 << 20})
        batch = batches.build(batches.random_values(79 << 20))
        equal(client.produce("t", 0, batch), (0, 0), "Produce")
        session = Session(server.bootstrap, "g", "a", topic)
        response = session.take(max_bytes=1 << 20)
        check(batches.same(partitions_of(response)[0]["records"], batch), "the batch differs")
        equal(session.acknowledge(accept_all(response)), {0: 0}, "its acknowledgement")
    test.prove("a batch of 79 MiB is delivered within 64 MiB")


def test_a_thousand_consumers_that_never_acknowledge(test):
    brokers.descriptors(4096)
    with Server(test, 64, ENABLED | {"group.share.max.size": 1000, "group.share.session.timeout.ms": 600_000,
                                     "group.share.max.session.timeout.ms": 600_000}) as server:
        client, topic = prepare(server, 100, 2000)
        configure(client, "idle", EARLIEST | {"share.record.lock.duration.ms": 60_000})

        def join(member):
            response = client.ask("ShareGroupHeartbeat", group_id="idle", member_id=member, subscribed_topic_names=["t"])
            equal(response["error_code"], 0, "a heartbeat")
            return response["assignment"]["topic_partitions"]
        members = [str(number) for number in range(1000)]
        for member in members:
            join(member)
        assigned = [wait_until(lambda it=it: join(it), "an assignment")[0]["partitions"] for it in reversed(members)]
        equal(sorted(assigned), [[index // 10] for index in range(1000)], "the assignment")
        sessions = [Session(server.bootstrap, "idle", member, topic, own) for member, own in zip(members, assigned, strict=True)]
        for session in sessions:
            session.take(max_records=200, share_acquire_mode=1)
        for session in sessions:
            session.begin_fetch({index: [] for index in range(100)} if test.full else {}, max_wait_ms=60_000)
        # Most requests that add so many partitions return at once, and the next ones wait.
        with selectors.DefaultSelector() as responses:
            for session in sessions:
                responses.register(session.client.socket, selectors.EVENT_READ, session)
            while ready := responses.select(1):
                for key, _ in ready:
                    responses.unregister(key.fileobj)
                    equal(key.data.client.finish()["throttle_time_ms"], 0, "the throttle time")
                    key.data.begin_fetch(max_wait_ms=60_000)

        began, other = time.monotonic(), Session(server.bootstrap, "g", "a", topic, range(100))
        for _ in range(100):
            equal(set(other.acknowledge(accept_all(other.take())).values()), {0}, "another share group's acknowledgement")
        equal(client.commit("consumers", "t", 0, 1), 0, "a consumer group's commit")
        equal(server.metric("weir_share_sessions"), 1001, "sessions")
        check(not server.said("cannot delay") and not server.said("no memory"), server.tail())
        test.prove(f"while 1,000 consumers hold 200,000 locks and wait, another group takes 200,000 records in {time.monotonic() - began:.1f} s")


def test_full_budgets_refuse_new_state_only(test):
    with Server(test, 32, ENABLED) as server:
        client, topic = prepare(server)
        await_coordinator(client)
        session, greedy = (Session(server.bootstrap, "g", name, topic) for name in "ab")
        taken = session.take()
        for number in range(2000):
            greedy.names, greedy.epoch = {"group_id": "g" * 20_000, "member_id": str(number)}, 0
            if code := greedy.fetch(max_records=0)["error_code"]:
                break
        equal(code, SESSION_LIMIT_REACHED, f"after {number} sessions")
        large = [{"subtopology_id": f"{n:0250}", "source_topics": ["t"]} for n in range(100)]
        codes = (StreamsMember(f"app-{n}", "m", large).beat(client)["error_code"] for n in range(2000))
        equal(next(filter(None, codes), 0), 15, "the refusal of a streams group")
        epoch, more = session.epoch, {index: [] for index in range(3000)}
        for session.epoch in (epoch, 0):
            equal(session.fetch(more)["error_code"], SESSION_LIMIT_REACHED, "a session with more partitions")
        session.epoch = epoch
        equal(session.acknowledge(accept_all(taken)), {0: 0}, "an existing member's acknowledgement, with its epoch before the refusals")
        greedy.client.close()
        wait_until(lambda: server.metric("weir_share_sessions") == 1, "the end of the sessions")
    test.prove("sessions and streams groups are refused at their budgets, and an existing member goes on")


def test_share_partitions_fill_their_budget_within_their_leases(test):
    with Server(test, 32, ENABLED) as server:
        client, topic = prepare(server, 100)
        session, others = Session(server.bootstrap, "g", "a", topic), []
        taken, before = session.take(), server.metric("weir_memory_unaccounted_peak_bytes")
        while not server.said("no memory"):
            check(len(others) < 100, "10,000 share partitions fit")
            start_at(client, f"g{len(others)}", "t", dict.fromkeys(range(100), 0))
            others.append(other := Session(server.bootstrap, f"g{len(others)}", "a", topic, range(100)))
            while held := accept_all(other.fetch(max_wait_ms=200)):
                other.acknowledge({index: [(1, 8, [ACCEPT, REJECT] * 4)] for index in held})
        grown = server.metric("weir_memory_unaccounted_peak_bytes") - before
        check(grown < 256 << 10, f"{grown} more bytes without a lease")
        equal(session.acknowledge({0: [(0, 9, [ACCEPT, REJECT] * 5)]}), {0: 0}, f"the acknowledgement of {acquired(taken)}")
    test.prove(f"group {len(others)} is refused; memory without a lease grew by {grown} bytes, and an existing member goes on")


@pytest.mark.jvm
@pytest.mark.full
@pytest.mark.seconds(90)
def test_dead_letters_on_another_broker_that_then_fails(test):
    with Cluster(test, [WEIR] * 3, short_sessions=True) as cluster:
        cluster.create_topic([[1]], name="t")
        cluster.create_topic([[2]], {"errors.deadletterqueue.group.enable": "true"}, "dlq.g")
        client, group = Connection(cluster[1].bootstrap), "g"
        equal(client.produce("t", 0, batches.build([b"value"] * 10))[0], 0, "Produce")
        configure(client, group, EARLIEST | {"errors.deadletterqueue.topic.name": "dlq.g"})

        def ask_all(api, **fields):
            client.find_coordinator(group)
            return [Connection(node.bootstrap).ask(api, **fields) for node in cluster.reachable()]

        def start_offsets():
            responses = ask_all("DescribeShareGroupOffsets", groups=[{"group_id": group, "topics": None}])
            return [it["start_offset"] for response in responses for topic in response["groups"][0]["topics"] for it in topic["partitions"]]
        wait_until(lambda: ask_all("ShareGroupHeartbeat", group_id=group, member_id="a", subscribed_topic_names=["t"]) and start_offsets(), "the state")
        session = Session(cluster[1].bootstrap, group, "a", client.topics()["t"][0])
        session.take()
        equal(session.acknowledge({0: [(0, 1, [REJECT])]}), {0: 0}, "two rejections")
        wait_until(lambda: Connection(cluster[2].bootstrap).offset_for("dlq.g", 0, -1) == (0, 2), "two dead letters")
        cluster[2].stop()
        equal(session.acknowledge({0: [(2, 9, [REJECT, ACCEPT] * 4)]}), {0: 0}, "four more")
        cluster[1].said_soon("WARN", "is pending")
        equal(start_offsets(), [2], "the start offset while the dead letters cannot be written")
        cluster[2].start()
        wait_until(lambda: start_offsets() == [10], "the end of the records")
        check(Connection(cluster[2].bootstrap).offset_for("dlq.g", 0, -1)[1] >= 6, "dead letters are missing")
        test.prove("dead letters reach another broker, and stay pending while it is down")
