"""When responses wait for a sync, how syncs are shared, and a sync that fails."""

import select
import time

import pytest
from confluent_kafka import Producer

from weirtest import brokers, log_dirs, wire
from weirtest.kit import check, equal, wait_until
from weirtest.syncs import FAIL, HOLD, Syncs
from weirtest.weir import SLOW_DISK, Weir, admin, preloaded, read_all, topic_of

EACH_BATCH = {"log.flush.interval.messages": "1"}
FLUSHES = "kafka_log_logflushstats_logflushrateandtimems_count"


def produce(client, topic, indexes, acks=-1, timeout_ms=120_000):
    partitions = [{"index": index, "records": wire.batch([b"x"])} for index in indexes]
    client.send("Produce", transactional_id=None, acks=acks, timeout_ms=timeout_ms, topics=[{"name": topic, "partitions": partitions}])


@pytest.mark.parametrize("settings, acks", [({}, -1), (EACH_BATCH, -1), (EACH_BATCH, 1)], ids=["default", "each-batch", "each-batch-acks-1"])
def test_responses_wait_for_a_shared_sync(test, settings, acks):
    syncs = Syncs(test)
    server = syncs.server(test, **settings)
    topic = topic_of(test, server)
    producers, each, delay_ms = 16, 3, 200
    before, bases, clients = server.metric(FLUSHES), [], [server.wire() for _ in range(producers)]
    for _ in range(each):
        # The first sync is held until all batches are appended, so at most one more covers the rest.
        syncs.set(HOLD)
        for client in clients:
            produce(client, topic, [0], acks)
        wait_until(lambda: len(wire.batches(server.segments(topic)[0].read_bytes())) == len(bases) + producers, "all batches are appended")
        equal(select.select([client.socket for client in clients], [], [], delay_ms / 1000)[0], [], "responses before the sync")
        equal(server.wire().offsets([(topic, 0)], -1)[topic, 0], len(bases), "the high watermark before the sync")
        syncs.set(0)
        bases += [client.receive("Produce")["topics"][0]["partitions"][0]["base_offset"] for client in clients]
    equal(sorted(bases), list(range(producers * each)), "offsets")
    flushes = server.metric(FLUSHES) - before
    check(0 < flushes <= 2 * each, f"{flushes:.0f} syncs for {producers * each} answers")
    check(server.metric("weir_storage_flushes_joined_total") > 0, "no flush was served by another's sync")
    quantiles = {k: float(v) for k, v in server.metrics().items() if k.startswith("kafka_log_logflushstats") and 'quantile="0.99"' in k}
    check(quantiles and min(quantiles.values()) >= delay_ms / 2, f"LogFlushRateAndTimeMs says {quantiles}")
    equal(server.metric("kafka_log_log_logendoffset") >= producers * each, True, "log end by the metric")
    syncs.set(0)
    test.prove(f"{producers * each} responses to {producers} producers need {flushes:.0f} syncs, and none is sent while its "
               f"sync is held for {delay_ms} ms")


def test_one_connection_reads_on_while_its_batches_await_their_syncs(test):
    syncs = Syncs(test)
    server = syncs.server(test)
    topic, client, count = test.name("t"), server.wire(), 16
    equal(client.create_topic(topic, count), 0, "the topic's creation")
    syncs.set(HOLD)
    before = server.metric(FLUSHES)
    for _ in range(count):
        produce(client, topic, range(count))
    wait_until(lambda: len(wire.batches(server.segments(topic, count - 1)[0].read_bytes())) == count, "all requests are appended")
    syncs.set(0)
    for offset in range(count):
        responses = client.receive("Produce", later=count - 1 - offset)["topics"][0]["partitions"]
        equal([(it["error"], it["base_offset"]) for it in responses], [(0, offset)] * count, "the responses, in order")
    check((flushes := server.metric(FLUSHES) - before) <= 2 * count, f"{flushes} syncs")
    test.prove(f"{count} pipelined requests for {count} partitions need {flushes:.0f} syncs")


def test_acks_1_does_not_wait_but_consumers_and_commits_do(test):
    syncs = Syncs(test)
    server = syncs.server(test)
    topic, client, committers = topic_of(test, server), server.wire(), [server.wire() for _ in range(16)]
    server.said_soon("durability: a write with acks=all survives")
    wait_until(lambda: client.find_coordinator("group") == 0 and client.commit("group", topic, 0, 0) == 0, "a commit")
    offsets = next(it for it in server.data.glob("__consumer_offsets-*/*.log") if it.stat().st_size)
    syncs.set(HOLD)
    produce(client, topic, [0], acks=1)
    equal(client.receive("Produce")["topics"][0]["partitions"][0]["error"], 0, "the response to acks=1")
    for committer in committers:
        committer.send("OffsetCommit", group="group", generation=-1, member="",
                       topics=[{"name": topic, "partitions": [{"index": 0, "offset": 1, "leader_epoch": -1, "metadata": ""}]}])
    wait_until(lambda: len(wire.batches(offsets.read_bytes())) == 1 + len(committers), "all commits are appended during one sync")
    equal(select.select([it.socket for it in committers], [], [], 0.2)[0], [], "responses before the sync")
    equal((client.offsets([(topic, 0)], -1)[topic, 0], client.committed("group", topic, 0)), (0, (0, 0)), "what clients see before the sync")
    syncs.set(0)
    equal({it.receive("OffsetCommit")["topics"][0]["partitions"][0]["error"] for it in committers}, {0}, "the commits' errors")
    wait_until(lambda: client.offsets([(topic, 0)], -1)[topic, 0] == 1, "the record is visible")
    test.prove("no client sees a record or an offset that is not synced")


@pytest.mark.alone
def test_a_request_sees_the_records_that_were_acknowledged_before_it(test):
    syncs = Syncs(test, "/slow-")
    server = syncs.server(test)
    client, partitions = server.wire(), [("slow", index) for index in range(4)]
    equal(client.create_topic("slow", len(partitions)), 0, "the topic's creation")

    def write(acks):
        produce(client, "slow", range(len(partitions)), acks=acks)
        equal({it["error"] for it in client.receive("Produce")["topics"][0]["partitions"]}, {0}, "the errors of Produce")

    write(-1)
    syncs.set(20)
    write(1)
    equal(client.offsets(partitions, -1), dict.fromkeys(partitions, 2), "the end offsets")
    write(1)
    equal(client.delete_records("slow", 0, 3), (0, 3), "the deletion up to the last acknowledged record")
    test.prove("ListOffsets and DeleteRecords include the records of acks=1, as on a single Kafka broker")


def held_batch(test, timeout_ms=120_000, **settings):
    """A server whose syncs of one topic are held, and a client whose batch for that topic is appended."""
    syncs = Syncs(test, "/held-0/")
    server = syncs.server(test, **settings)
    client = server.wire()
    equal([client.create_topic("held"), client.produce("held", 0, wire.batch([b"x"]))], [0, (0, 0)], "the first batch")
    syncs.set(HOLD)
    produce(client, "held", [0], timeout_ms=timeout_ms)
    wait_until(lambda: len(wire.batches(next(test.scratch.glob("**/held-0/*.log")).read_bytes())) == 2, "the batch is appended")
    return syncs, server, client


def is_acknowledged_only_after_sync(syncs, client):
    equal(select.select([client.socket], [], [], 0.2)[0], [], "responses before the sync")
    syncs.set(0)
    equal(client.receive("Produce")["topics"][0]["partitions"][0]["error"], 0, "the response after the sync")


def test_a_batch_still_awaits_its_sync_when_flush_messages_becomes_1(test):
    syncs, server, client = held_batch(test, timeout_ms=0)
    equal(server.wire().alter("held", {"flush.messages": 1})[0], 0, "the change")
    is_acknowledged_only_after_sync(syncs, client)
    test.prove("neither the change nor a timeout of 0 ends the wait")


def test_a_shutdown_responds_to_the_batches_that_it_keeps(test):
    syncs, server, client = held_batch(test)
    server.process.terminate()
    server.said_soon("stopping")
    is_acknowledged_only_after_sync(syncs, client)
    server.stop()
    test.prove("the producer needs no retry, which would store the batch twice")


@pytest.mark.seconds(15)
def test_a_move_responds_to_the_batches_that_it_keeps(test):
    directories = [test.scratch / "a", test.scratch / "b"]
    syncs, server, client = held_batch(test, **{"log.dirs": ",".join(map(str, directories))})
    target = next(it for it in directories if not (it / "held-0").exists())
    syncs.set(2500)
    equal(log_dirs.alter(server, target, "held"), 0, "AlterReplicaLogDirs")
    waiting = 1
    while not (target / "held-0").exists():
        produce(client, "held", [0])
        waiting += 1
        time.sleep(0.3)
    syncs.set(0)
    errors = [client.receive("Produce", later=n)["topics"][0]["partitions"][0]["error"] for n in reversed(range(waiting))]
    wait_until(lambda: server.wire().offset_for("held", 0, -1) == (0, 1 + errors.count(0)), f"the log has only the acknowledged batches of {errors}")
    test.prove("with syncs that outlast the pause of the producers, no stored batch is refused")


@pytest.mark.alone
@pytest.mark.seconds(4)
def test_a_slow_sync_delays_no_other_transactions_abort(test):
    syncs = Syncs(test, "/held-0/")
    server = syncs.server(test, **{"transaction.abort.timed.out.transaction.cleanup.interval.ms": "100"})
    client, producers = server.wire(), []
    for n, topic in enumerate(["held"] * 4 + ["healthy"]):
        client.create_topic(topic)
        producers.append(Producer({"bootstrap.servers": server.bootstrap, "transactional.id": str(n), "transaction.timeout.ms": 2000}))
        producers[-1].init_transactions()
        producers[-1].list_topics(topic)
    for producer, topic in zip(producers, ["held"] * 4 + ["healthy"], strict=True):
        producer.begin_transaction()
        producer.produce(topic, b"x")
        producer.flush()
    syncs.set(HOLD)
    # Each held marker would take its timeout of 10 s first.
    wait_until(lambda: client.fetch("healthy", 0, 0)[2] == 2, "the healthy partition's abort", timeout=30)
    syncs.set(0)
    test.prove("a timed-out transaction is aborted while the markers of four others await a sync")


def test_syncs_switched_off(test):
    syncs = Syncs(test)
    server = syncs.server(test, **brokers.NO_SYNCS)
    server.said_soon("durability: as in Kafka")
    topic = topic_of(test, server)
    syncs.set(100_000)
    one = server.wire()
    began = time.monotonic()
    for n in range(5):
        equal(one.produce(topic, 0, wire.batch([b"x"])), (0, n), "answer")
    check(time.monotonic() - began < 60, "answers waited for a sync that nobody asked for")
    syncs.set(0)
    test.prove("records are acknowledged from the page cache, as in Kafka")


def test_retention_during_a_slow_sync(test):
    hold, held = test.scratch / "hold", test.scratch / "held"
    # The scrubber is off, because its reads would be held too.
    settings = {"log.retention.check.interval.ms": "100", "log.initial.task.delay.ms": "0", "scrub.bytes.per.second": "0"}
    server = Weir(test, overrides=settings, prefix=preloaded(test, SLOW_DISK, HOLD=hold, HELD=held))
    segment = {"segment.bytes": 1 << 20, "retention.ms": -1}
    slow = topic_of(test, server, name="t", **segment, **{"flush.messages": 2**63 - 1})
    capped = topic_of(test, server, "capped", **segment, **{"retention.bytes": 1})
    one, batch = server.wire(), wire.batch([bytes(600_000)])
    hold.touch()
    for n in range(2):
        equal(one.produce(slow, 0, batch), (0, n), "response")
    wait_until(held.exists, "the rolled segment is being synced")
    for n in range(3):
        equal(one.produce(capped, 0, batch), (0, n), "response")
    wait_until(lambda: one.offsets([(capped, 0)], -2)[capped, 0] == 2, "retention deletes the closed segments")
    hold.unlink()
    test.prove("retention deletes segments while the sync of another partition does not return")


@pytest.mark.parametrize("settings", [{}, EACH_BATCH], ids=["default", "each-batch"])
def test_failed_sync(test, settings):
    test.expect_errors("Input/output error")
    syncs = Syncs(test)
    server = syncs.server(test, **settings)
    topic = topic_of(test, server)
    one = server.wire()
    producer, epoch = one.new_producer()
    equal(one.produce(topic, 0, wire.batch([b"a"], producer=(producer, epoch, 0))), (0, 0), "before")
    wait_until(lambda: one.find_coordinator("group") == 0, "a coordinator")
    wait_until(lambda: one.commit("group", topic, 0, 7) == 0, "a commit before")
    syncs.set(FAIL)
    again = wire.batch([b"b"], producer=(producer, epoch, 1))
    for _ in range(3):
        equal(one.produce(topic, 0, again)[0], wire.STORAGE, "error of an append that cannot be synced")
    names = [test.name("during") for _ in range(3)]
    for name in names:
        equal(one.create_topic(name), wire.STORAGE, "error of a creation that cannot be synced")
        check(name not in admin(server).list_topics(timeout=60).topics, "a refused topic is shown")
    check(one.commit("group", topic, 0, 8) in (14, 15, 16), "error of a commit that cannot be synced")
    server.said_soon("ERROR", "Input/output error")
    server.lives()
    syncs.set(0)
    wait_until(lambda: one.produce(topic, 0, again) == (0, 1), "the batch, sent again, is acknowledged at its offset")
    for name in names[:2]:
        wait_until(lambda: one.create_topic(name) in (0, 36), "the topic can be made")
    wait_until(lambda: one.commit("group", topic, 0, 9) == 0, "commits work")
    following = wire.batch([b"c"], producer=(producer, epoch, 2))
    wait_until(lambda: one.produce(topic, 0, following) == (0, 2), "the next batch")
    for stop in (server.kill, server.stop):
        stop()
        server.start()
        equal([v for _, v in read_all(server, topic)], [b"a", b"b", b"c"], "records")
        wait_until(lambda: server.wire().committed("group", topic, 0) == (0, 9), "the commit")
        topics = admin(server).list_topics(timeout=60).topics
        equal([name in topics for name in names], [True, True, False], "topics")
        for name in names[:2]:
            equal(server.wire().produce(name, 0, wire.batch([b"x"]))[0], 0, "the topic takes records")
    test.prove("appends, commits and topic creation are refused; refused data is not visible, even after a restart; a "
               "retried batch is stored once; everything recovers without a restart")
