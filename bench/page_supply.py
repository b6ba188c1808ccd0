"""Prepares the page cache for a turn: loads or evicts files, and keeps recently touched memory free while a load writes.

The host of a virtual machine may take back pages that have been free for a second or two. Writing into such a page costs ten
times as much, and that cost would hide the difference between two brokers."""

import contextlib
import mmap
import os
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

STEP_BYTES = 32 << 20
AHEAD_BYTES = 384 << 20


def set_cached(paths: Iterable[Path], is_cached: bool) -> None:
    """Loads or evicts files. The machine may have evicted them during the turns of others."""
    for path in paths:
        with open(path, "rb") as file, open(os.devnull, "wb") as null:
            if is_cached:
                os.sendfile(null.fileno(), file.fileno(), 0, path.stat().st_size)
            else:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def used_bytes() -> int:
    """The page cache and all anonymous memory."""
    fields = dict(line.split()[:2] for line in Path("/proc/meminfo").read_text().splitlines())
    return (int(fields["Cached:"]) + int(fields["AnonPages:"])) << 10


@contextlib.contextmanager
def supplied(size_bytes: int) -> Iterator[None]:
    """Touches `size_bytes`, then frees them a little faster than the machine uses them."""
    steps = [mmap.mmap(-1, STEP_BYTES, flags=mmap.MAP_PRIVATE) for _ in range(size_bytes // STEP_BYTES)]
    for step in steps:
        step.madvise(mmap.MADV_HUGEPAGE)
        step[::mmap.PAGESIZE] = bytes(STEP_BYTES // mmap.PAGESIZE)
    limit_bytes, done = used_bytes() - AHEAD_BYTES, threading.Event()

    def release() -> None:
        while steps and used_bytes() > limit_bytes:
            steps.pop().close()

    def keep_releasing() -> None:
        while not done.wait(0.02):
            release()

    release()
    thread = threading.Thread(target=keep_releasing, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        for step in steps:
            step.close()
