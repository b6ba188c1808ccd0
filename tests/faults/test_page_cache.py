"""weir reads ahead of a reader of a backlog, which does not evict the end of a log from a container's page cache."""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest

from weirtest import wire
from weirtest.cgroups import memory_group
from weirtest.kit import Skipped, check, equal, wait_until
from weirtest.tiered import produce_all
from weirtest.weir import Weir

MIB = 1 << 20
BATCH = wire.batch([bytes(1_000_000)])


def cached_mib(path):
    return int(subprocess.check_output(["fincore", "--bytes", "--noheadings", "--output", "RES", path])) / MIB


@pytest.mark.external
def test_a_reader_that_continues_in_a_backlog_gets_a_limited_lead(test):
    device = test.scratch.stat().st_dev
    settings = [Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/{it}/read_ahead_kb") for it in ("queue", "../queue")]
    if not any(it.exists() and 128 <= int(it.read_text()) <= 1024 for it in settings):
        raise Skipped("the temporary directory is not on a block device that reads ahead by 128 to 1024 KiB")
    server = Weir(test, overrides={"scrub.bytes.per.second": 0})
    client = server.wire()
    equal(client.create_topic("t"), 0, "CreateTopics")
    produce_all(client, "t", 0, [BATCH] * 32)
    segment, = server.segments("t")
    with segment.open("rb") as file:
        os.fdatasync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    equal(cached_mib(segment), 0, "the cached MiB")

    # Two waits are too few to make a disk count as slow, however long they are.
    fetched = [client.fetch("t", 0, offset)[4] for offset in (0, 1)]
    wait_until(lambda: cached_mib(segment) >= 7.5, lambda: f"a lead of 6 MiB, but {cached_mib(segment)} MiB are cached")
    fetched.append(client.fetch("t", 0, 2)[4])
    cached = cached_mib(segment)
    check(cached <= 14, f"{cached} MiB are cached")
    fetched += [client.fetch("t", 0, offset)[4] for offset in range(3, 32)]
    check(b"".join(fetched) == segment.read_bytes(), "the responses differ from the segment")
    test.prove(f"after three fetches of 1 MB, {cached:.1f} MiB of the segment are cached")


@pytest.mark.full
@pytest.mark.root
@pytest.mark.external
def test_a_backlog_does_not_evict_the_tail(test):
    with memory_group(192 * MIB) as group, contextlib.ExitStack() as cleanup:
        server = Weir(test, prefix=group.prefix, overrides={"scrub.bytes.per.second": 0, "log.flush.interval.messages": 16})
        cleanup.callback(server.kill)
        client = server.wire()
        for topic, count in (("backlog", 640), ("tail", 32)):
            equal(client.create_topic(topic), 0, "CreateTopics")
            produce_all(client, topic, 0, [BATCH] * count)
        for offset in range(400):
            equal(len(wire.batches(client.fetch("backlog", 0, offset)[4])), 1, f"batches at offset {offset}")
        kept = cached_mib(*server.segments("tail"))
        check(kept > 24, f"only {kept:.0f} of the tail's 31 MiB are cached")
        test.prove(f"in 192 MiB, {kept:.0f} of the tail's 31 MiB stay cached while a backlog of 381 MiB is read")
