"""Answers after the sync (log.flush.interval.messages=1), group commit, and a sync that fails. The sync itself is made
slow or made to fail by a small library loaded into the process, which does what a file says."""

import select
import time

from weirtest import wire
from weirtest.kit import check, equal, wait_until
from weirtest.weir import SLOW_DISK, Weir, admin, preloaded, read_all, topic_of

SOURCE = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* SYNC_CONTROL names a file: empty or missing, or milliseconds to wait, or -1 to fail, or -2 to wait until it changes. */
static int control(void) {
    const char *path = getenv("SYNC_CONTROL");
    FILE *file = path ? fopen(path, "r") : NULL;
    int value = 0;
    if (file) {
        if (fscanf(file, "%d", &value) != 1) value = 0;
        fclose(file);
    }
    if (value > 0) usleep(value * 1000);
    return value;
}

static int sync_with(const char *name, int fd) {
    int value;
    while ((value = control()) == -2) usleep(1000);
    if (value < 0) { errno = EIO; return -1; }
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    return real(fd);
}

int fdatasync(int fd) { return sync_with("fdatasync", fd); }
int fsync(int fd) { return sync_with("fsync", fd); }
"""


HOLD = -2


class Syncs:
    def __init__(self, test):
        self.file = test.scratch / "control"
        self.prefix = preloaded(test, SOURCE, SYNC_CONTROL=self.file)
        self.set(0)

    def set(self, value):
        new = self.file.with_suffix(".new")
        new.write_text(str(value))
        new.rename(self.file)

    def server(self, test, **overrides):
        return Weir(test, overrides=overrides, prefix=self.prefix)


def test_log_flush_interval_messages_1(test):
    syncs = Syncs(test)
    server = syncs.server(test, **{"log.flush.interval.messages": "1"})
    topic = topic_of(test, server)
    producers, each, delay_ms = 16, 6, 400
    counted = "kafka_log_logflushstats_logflushrateandtimems_count"
    before, bases, clients = server.metric(counted), [], [server.wire() for _ in range(producers)]
    for _ in range(each):
        # The first sync is held until all batches are appended, so at most one more covers the rest.
        syncs.set(HOLD)
        for client in clients:
            client.send("Produce", transactional_id=None, acks=-1, timeout_ms=120_000,
                        topics=[{"name": topic, "partitions": [{"index": 0, "records": wire.batch([b"x"])}]}])
        wait_until(lambda: len(wire.batches(server.segments(topic)[0].read_bytes())) == len(bases) + producers, "all batches are appended")
        equal(select.select([client.socket for client in clients], [], [], delay_ms / 1000)[0], [], "responses before the sync")
        equal(server.wire().offsets([(topic, 0)], -1)[topic, 0], len(bases), "the high watermark before the sync")
        syncs.set(0)
        bases += [client.receive("Produce")["topics"][0]["partitions"][0]["base_offset"] for client in clients]
    equal(sorted(bases), list(range(producers * each)), "offsets")
    flushes = server.metric(counted) - before
    check(0 < flushes <= 2 * each, f"{flushes:.0f} syncs for {producers * each} answers")
    check(server.metric("weir_storage_flushes_joined_total") > 0, "no flush was served by another's sync")
    quantiles = {k: float(v) for k, v in server.metrics().items() if k.startswith("kafka_log_logflushstats") and 'quantile="0.99"' in k}
    check(quantiles and min(quantiles.values()) >= delay_ms / 2, f"LogFlushRateAndTimeMs says {quantiles}")
    equal(server.metric("kafka_log_log_logendoffset") >= producers * each, True, "log end by the metric")
    syncs.set(0)
    test.prove(f"{producers * each} responses to {producers} producers need {flushes:.0f} syncs, and none is sent while its "
               f"sync is held for {delay_ms} ms")


def test_default_flush_policy(test):
    syncs = Syncs(test)
    server = syncs.server(test)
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
    slow = topic_of(test, server, name="t", **segment)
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


def test_failed_sync(test):
    test.expect_errors("Input/output error")
    syncs = Syncs(test)
    server = syncs.server(test, **{"log.flush.interval.messages": "1"})
    topic = topic_of(test, server)
    one = server.wire()
    producer, epoch = one.new_producer()
    equal(one.produce(topic, 0, wire.batch([b"a"], producer=(producer, epoch, 0))), (0, 0), "before")
    wait_until(lambda: one.find_coordinator("group") == 0, "a coordinator")
    wait_until(lambda: one.commit("group", topic, 0, 7) == 0, "a commit before")
    syncs.set(-1)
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
