"""What the log directories share: the cleaners' throttle and memory, a target's space, disk calls and the metadata's lock."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from weirtest import frames, log_dirs
from weirtest.batches import MIB, now_ms
from weirtest.budgeted import create, produce_to_all, tmpfs
from weirtest.kit import check, equal, wait_until
from weirtest.large_machine import HOLD, Disks, Machine
from weirtest.weir import Weir
from weirtest.wire import Wire

BROKER, HOUR_MS = 4, 3_600_000
CLEANER_RATE = "log.cleaner.io.max.bytes.per.second"
# A switch holds this call after its copy has got the partition's name, and before the original loses it.
RETIREMENT = ("rename", "*/disk*/t-[0-9]")


def await_held(machine, count):
    wait_until(lambda: len(machine.held()) == count, lambda: f"{count} calls: {machine.held()}")


def await_line(server, text):
    wait_until(lambda: text in server.log.read_text(), lambda: f"'{text}' in the log:\n{server.tail(8)}")


def with_dirty_logs(machine, disks, partitions, properties):
    server = Disks(machine, disks, partitions, 1, properties)
    produce_to_all(server.client, server.names, frames.batch([bytes(MIB // 4)], server.timestamp_ms, key=b"k"), server.end)
    server.end += 1
    server.append(now_ms())
    return server


def test_cleaners_share_one_throttle(test):
    server = with_dirty_logs(Machine(test.scratch), 8, 8, {CLEANER_RATE: 4 * MIB})
    began = time.monotonic()
    server.finish(server.compaction())
    # The last 64 KiB of a pass are not throttled. A slow machine only adds to the time.
    seconds, paced = time.monotonic() - began, server.metric("weir_cleaner_io_bytes_total") - 8 * 65536
    check(MIB < paced <= seconds * 4 * MIB, f"{paced} bytes in {seconds} s")
    test.prove("eight cleaners together stay within the rate")


def test_a_cleaner_waits_for_the_memory_of_another(test):
    machine = Machine(test.scratch)
    server = Disks(machine, 2, 1, 1, {"memory.budget.bytes": 64 * MIB, CLEANER_RATE: 1})
    # The key map follows the number of offsets, and this one takes half of the cleaner's memory.
    batch = frames.batch([b""] * 20_000, server.timestamp_ms, key=b"k")
    equal(server.client.alter("t", {"segment.bytes": 64 * MIB})[0], 0, "the change of the segment size")
    equal({server.client.produce("t", 0, batch)[0] for _ in range(40)}, {0}, "the errors of Produce")
    server.end += 800_000
    server.append(now_ms())
    server.compaction()
    wait_until(lambda: server.metric("weir_cleaner_io_bytes_total"), "the first pass")
    names = create(server.client, "second", 1, {"cleanup.policy": "compact", "segment.ms": HOUR_MS})
    for offset, timestamp_ms in enumerate([now_ms() - 2 * HOUR_MS, now_ms()]):
        produce_to_all(server.client, names, frames.batch([b"v"], timestamp_ms, key=b"k"), offset)
    await_line(server, "a compaction waits for the memory")
    equal(server.metric("weir_cleaner_passes_total"), 0, "the passes")
    equal(server.client.alter("", {CLEANER_RATE: 1e12}, BROKER)[0], 0, "lifting the throttle")
    await_line(server, "compacted partition=second-0")
    check("cannot compact" not in server.log.read_text(), server.tail())
    test.prove("the second pass starts once the first has returned its key map")


def test_log_cleaner_threads_is_dynamic_and_survives_a_restart(test):
    machine = Machine(test.scratch)
    server = with_dirty_logs(machine, 1, 8, {CLEANER_RATE: 1})
    has_ended = server.compaction()

    def await_cleaners(count):
        wait_until(lambda: server.threads().count("weir-cleaner") == count and server.metric("weir_cleaner_io_bytes_total"), f"{count} cleaners")
    await_cleaners(1)
    equal(server.client.alter("", {"log.cleaner.threads": 2}, BROKER)[0], 0, "the change of the threads")
    await_cleaners(2)
    equal(server.stop(), 0, "the exit code")
    server.start()
    await_cleaners(2)
    equal(Wire(server.bootstrap).alter("", {"log.cleaner.threads": 1, CLEANER_RATE: 1e12}, BROKER)[0], 0, "the change back")
    server.finish(has_ended)
    test.prove("the number of cleaners changes during throttled passes, and all logs are compacted")


@pytest.mark.root
def test_of_two_moves_that_do_not_both_fit_the_first_completes(test):
    test.expect_errors("cannot move a replica: the target has only")
    sources, target = [test.scratch / "a", test.scratch / "b"], tmpfs(test, "48m")
    server = Weir(test, budget="256MiB", overrides={"log.dirs": ",".join(map(str, [*sources, target])), "num.replica.alter.log.dirs.threads": 6})
    client, batch = server.wire(), frames.batch([bytes(MIB // 2)], now_ms())
    names = create(client, "t", 2)
    # Each replica takes two thirds of what a move may use.
    for offset in range((shutil.disk_usage(target).free - 16 * MIB) * 2 // 3 // len(batch)):
        produce_to_all(client, names, batch, offset)
    equal(client.alter("", {log_dirs.THROTTLE: 1}, BROKER)[0], 0, "setting the throttle")
    log_dirs.alter_all(server, dict.fromkeys(names, target))
    server.said_soon("a move waits for others", "t-1")
    equal(client.alter("", {log_dirs.THROTTLE: 1 << 40}, BROKER)[0], 0, "lifting the throttle")
    wait_until(lambda: not log_dirs.places(server, future=True), "the end of both moves")
    equal(log_dirs.places(server), {("t", 0): target, ("t", 1): sources[1]}, "the replicas")
    test.prove("the second move waits, and is then refused for lack of space")


@pytest.mark.parametrize("event", ["nothing", "crash", "config", "deletion"])
def test_switches_overlap_and_delay_no_other_topic(test, event):
    machine = Machine(test.scratch)
    server = Disks(machine, 4, 4, 3)
    stored = [server.client.fetch(*it, 0) for it in server.names]
    changes = {"config": lambda: server.client.alter("t", {"retention.bytes": 1})[0],
               "deletion": lambda: server.client.call("DeleteTopics", names=["t"], timeout_ms=60_000)["topics"][0]["error"]}
    with ThreadPoolExecutor() as pool, machine.delaying(HOLD, *RETIREMENT):
        has_ended = server.moves()
        await_held(machine, 4)
        produce_to_all(server.client, create(server.client, "other", 4), frames.batch([b"v"], now_ms()), 0)
        server.client.call("DeleteTopics", names=["other"], timeout_ms=60_000)
        check(not has_ended(), "the moves have ended early")
        if event == "crash":
            server.kill()
        elif event in changes:
            metadata = max(server.disks[0].glob("__cluster_metadata-0/*.log"))
            size, change = metadata.stat().st_size, pool.submit(changes[event])
            wait_until(lambda: metadata.stat().st_size > size, "the change is written")
    if event in changes:
        equal(change.result(), 0, "the error of the change")
        wait_until(lambda: server.count("t-*/*.log") == (4 if event == "config" else 0), "the change applies to the moved logs")
    else:
        if event == "crash":
            server.start()
            equal(server.count("*-stray"), 0, "copies that keep their disk space")
        else:
            server.finish(has_ended)
        client = Wire(server.bootstrap)
        wait_until(lambda: [client.fetch(*it, 0) for it in server.names] == stored, "the records")
    equal(server.stop(), 0, "the exit code")
    test.prove("another topic is created, written and deleted while four switches wait for their disks")


def test_two_stuck_directories_leave_appends_to_a_third(test):
    machine = Machine(test.scratch)
    # At this budget a directory admits four appends, and all together eight.
    server = Disks(machine, 3, 12, 1, {"memory.budget.bytes": 64 * MIB})
    healthy = [name for name, path in log_dirs.places(server).items() if path == server.disks[0]]
    batch = frames.batch([b"rolls the segment"], now_ms())
    with ThreadPoolExecutor(8) as pool, machine.delaying(HOLD, "open", "*/disk[12]/t-*"):
        stuck = [pool.submit(Wire(server.bootstrap).produce, *it, batch) for it in server.names if it not in healthy]
        wait_until(lambda: len({it.parent for it in machine.held()}) == 8, lambda: f"eight appends: {machine.held()}")
        produce_to_all(Wire(server.bootstrap, 60), healthy, batch, server.end)
    equal([it.result() for it in stuck], [(0, server.end)] * 8, "the delayed appends")
    test.prove("the spare call serves the third directory")
