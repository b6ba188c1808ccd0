"""Fetches from a disk that has changed bytes, and from a kernel whose sendfile fails."""

import errno
import json
import os
import struct
import sys
import time
import urllib.request

import pytest

from weirtest import frames, wire
from weirtest.budgeted import Server, create
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

CORRUPT_MESSAGE = 2
NO_SCRUB = {"scrub.bytes.per.second": 0}
# Runs a program under a seccomp filter, with which sendfile fails with the error in the first argument.
WITHOUT_SENDFILE = """
import ctypes, os, struct, sys
number = {"x86_64": 40, "aarch64": 71}[os.uname().machine]
steps = [(0x20, 0, 0, 0), (0x15, 0, 1, number), (6, 0, 0, 0x50000 | int(sys.argv[1])), (6, 0, 0, 0x7FFF0000)]
program, libc, long = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in steps)), ctypes.CDLL(None), ctypes.c_ulong
assert libc.prctl(38, long(1), long(0), long(0), long(0)) == 0 and libc.prctl(22, long(2), struct.pack("HP", 4, ctypes.addressof(program))) == 0
os.execvp(sys.argv[2], sys.argv[2:])
"""


def write(client, topic, count, size):
    create(client, topic, config={"cleanup.policy": "compact"} if topic == "compacted" else None)
    for offset in range(count):
        equal(client.produce(topic, 0, frames.batch([b"pay 100".ljust(size)], wire.TIME, key=b"k")), (0, offset), "Produce")


def read_to_error(client, topic, offset, end):
    """The offset at which reading ends, and the error there."""
    while offset < end:
        error, *_, data = client.fetch(topic, 0, offset)
        if error:
            return offset, error
        for at, *_, size in wire.batches(data):
            check(b"pay 100" in data[at:at + size] and struct.unpack_from(">q", data, at)[0] == offset, f"offset {offset} of {topic} has changed")
            offset += 1
    return offset, 0


def test_changed_bytes_from_the_disk_are_not_delivered(test):
    test.expect_errors("is corrupt", "cannot read")
    server = Weir(test, overrides=NO_SCRUB)
    client = server.wire()
    # The topic, its batches and their size, the changed batch, and the position of the change in that batch.
    cases = [("tail", 2, 10, 0, 70), ("backlog", 300, 20_000, 250, 70), ("large", 4, 900_000, 2, 800_000), ("offset", 50, 100, 20, 7),
             ("after-a-lookup", 50, 100, 20, 70), ("compacted", 50, 100, 20, 6)]
    for topic, count, size, *_ in cases:
        write(client, topic, count, size)
    time.sleep(0.5)  # The broker trusts the page cache for 200 ms after an append; a longer pause changes nothing.
    for topic, count, _, changed, position in cases:
        [segment] = server.segments(topic)
        with segment.open("r+b", buffering=0) as file:
            file.seek(segment.stat().st_size // count * changed + position)
            file.write(b"9")
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if topic == "after-a-lookup":
            equal(client.offset_for(topic, 0, 0), (0, 0), "the lookup that loads the segment")
        for _ in range(2):
            equal(read_to_error(client, topic, 0, count), (changed, CORRUPT_MESSAGE), f"the end of {topic}")
        if topic not in ("offset", "compacted"):
            equal(read_to_error(client, topic, changed + 1, count), (count, 0), f"the rest of {topic}")
    test.prove("a consumer gets the batches before and after a changed one, and CORRUPT_MESSAGE for that one")


def test_a_backlog_is_checked_once_and_cached_records_never(test):
    server = Server(test, 64, NO_SCRUB)
    client = server.wire()
    write(client, "t", 40, 200_000)
    [segment] = server.segments("t")

    def passes():
        def count():
            with open(f"/proc/{server.pid}/io") as file:
                return int(dict(line.split(": ") for line in file)["rchar"])
        before = count()
        equal(read_to_error(client, "t", 0, 40), (40, 0), "the end")
        # sendfile counts once.
        return round((count() - before) / segment.stat().st_size)
    client = server.crash()
    cached = passes()
    with segment.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    from_disk, again = passes(), passes()
    check(cached == again == 1 < from_disk, "the passes over the segment:", cached, from_disk, again)
    test.prove("only the pass that reads the disk copies the records")


@pytest.mark.parametrize("code", [errno.EINVAL, errno.EIO], ids=errno.errorcode.get)
def test_sendfile_fails(test, code):
    server = Weir(test, prefix=[sys.executable, "-c", WITHOUT_SENDFILE, str(code)])
    client = server.wire()
    write(client, "t", 10, 200_000)
    if code == errno.EINVAL:
        equal(read_to_error(client, "t", 0, 10), (10, 0), "the end")
        return test.prove("records are copied to the socket instead")
    test.expect_errors("cannot send records")
    with pytest.raises((OSError, frames.Unanswered)):
        client.fetch("t", 0, 0)
    server.said_soon("ERROR", "cannot send records from", "t-0")

    def problem(**headers):
        with urllib.request.urlopen(urllib.request.Request(f"http://{server.http}/health", headers=headers), timeout=60) as page:
            return json.load(page)["problems"].get("local_reads")
    check("t-0" in wait_until(problem, "the problem in /health") and "t-0" not in problem(Via="proxy"), "/health shows the name to the wrong request")
    return test.prove("the failure is in the log and in /health, which names the partition only to a local request")
