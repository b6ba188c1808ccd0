"""A reader of a backlog does not evict the end of a log from a container's page cache."""

import contextlib
import subprocess

import pytest

from weirtest import wire
from weirtest.cgroups import memory_group
from weirtest.kit import check, equal
from weirtest.tiered import produce_all
from weirtest.weir import Weir

MIB = 1 << 20
BATCH = wire.batch([bytes(1_000_000)])


def cached_mib(path):
    return int(subprocess.check_output(["fincore", "--bytes", "--noheadings", "--output", "RES", path])) / MIB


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
