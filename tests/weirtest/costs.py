"""Counts what a step of a client costs a running weir: system calls, allocations, shared locks and copied bytes.

A step starts and ends while every thread of the broker sleeps, so its own work is the same each time. Timers only add to that work,
and the lowest count that recurs is therefore the step's own, however busy the machine is."""

import collections
import re
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

from weirtest import brokers
from weirtest.kit import Skipped, check, wait_until
from weirtest.weir import preloaded

# Tokio and jemalloc make these calls to wake a thread or to let it sleep, and jemalloc to return pages. Their number depends on the scheduler.
SCHEDULING = {"futex", "epoll_wait", "epoll_pwait", "sched_yield", "madvise", "write to eventfd"}
# The result of each of these calls is a number of bytes that the kernel has copied. sendfile passes references to pages instead.
COPYING = re.compile(r"p?(read|write)(v|v2|64)?|(recv|send)(from|to|msg)|copy_file_range")
CALL = re.compile(r"(\d+) +(?:(\w+)\((\d+<anon_inode:\[eventfd)?|<\.\.\. \w+ resumed>).*?(?:\) += (-?\d+|\?).*)?")
# An older strace knows this call only by its number.
RENAMED = {"syscall_0x1c3": "cachestat"}
RECURRENCES = 3

COUNTED_COPIES = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stddef.h>

unsigned long copied_bytes;

#define COUNTED(name, Source)                                             \
    void *name(void *target, Source source, size_t size) {                \
        static void *(*real)(void *, Source, size_t);                     \
        if (!real) real = dlsym(RTLD_NEXT, #name);                        \
        __atomic_fetch_add(&copied_bytes, size, __ATOMIC_RELAXED);        \
        return real(target, source, size);                                \
    }
COUNTED(memcpy, const void *)
COUNTED(memmove, const void *)
COUNTED(memset, int)
"""

Costs = dict[str, int]


def counting_prefix(test) -> list[str]:
    """The prefix of the command of a broker that a Meter will observe."""
    return preloaded(test, COUNTED_COPIES, "copies")


def settle(statuses: Callable[[], list[str]]) -> None:
    """Waits until no thread has run between two looks at the status files of all of them."""
    def look() -> list[tuple[str, ...]]:
        return [tuple(re.findall(r"(?:State|ctxt_switches):\t(\w+)", it)) for it in statuses()]
    wait_until(lambda: (first := look()) == look() and all(it[0] == "S" for it in first), "the broker is idle", pause=0.001)


class Meter:
    """Observes one broker from outside, until the test ends."""

    def __init__(self, test, server):
        self.process, self.path = Path(f"/proc/{server.pid}"), test.scratch / f"{server.pid}.strace"
        self.counters = {"allocations": self._address(brokers.BINARY, "weir_allocations"),
                         "shared locks": self._address(brokers.BINARY, "weir_shared_locks"),
                         "bytes in user space": self._address(test.scratch / "copies.so", "copied_bytes")}
        self.path.touch()
        self.trace, self.unfinished, self.totals = self.path.open("rb"), {}, collections.Counter()
        # The number of sends to each address.
        self.sends = collections.Counter()
        self.strace = test.spawn("strace", "-f", "-qq", "-yy", "-s", 0, "-e", "verbose=none", "-e", "signal=none", "-o", self.path, "-p", server.pid)
        wait_until(lambda: all("TracerPid:\t0\n" not in it for it in self._threads()), "strace attaches")

    def _address(self, file: Path, symbol: str) -> int:
        found = re.search(rb"^(\w+) \w %b$" % symbol.encode(), subprocess.check_output(["nm", "--no-sort", file]), re.MULTILINE)
        if not found:
            raise Skipped(f"{file} does not count allocations: test the build of `cargo build --profile checked`")
        inode = str(file.stat().st_ino)
        start = next(it for it in (self.process / "maps").read_text().splitlines() if it.split()[4] == inode).split("-")[0]
        return int(start, 16) + int(found[1], 16)

    def _threads(self) -> list[str]:
        try:
            return [(it / "status").read_text() for it in (self.process / "task").iterdir()]
        except (FileNotFoundError, ProcessLookupError):
            return self._threads()

    def settle(self) -> None:
        settle(self._threads)

    def read(self) -> collections.Counter:
        """The counts since this meter was made."""
        for line in self.trace:
            if not line.endswith(b"\n"):
                self.trace.seek(-len(line), 1)
                break
            if not (call := CALL.fullmatch(line.decode().rstrip())):
                continue
            thread, name, is_eventfd, result = call.groups()
            if name == "sendto":
                self.sends.update(re.findall(r"->([\d.:]+)\]", call[0]))
            if name:
                self.unfinished[thread] = f"{name} to eventfd" if is_eventfd else RENAMED.get(name, name)
            if result and (name := self.unfinished.pop(thread, None)) and name not in SCHEDULING:
                self.totals[name] += 1
                if COPYING.fullmatch(name) and result.isdigit():
                    self.totals["bytes in the kernel"] += int(result)
        with open(self.process / "mem", "rb", buffering=0) as memory:
            for name, address in self.counters.items():
                memory.seek(address)
                self.totals[name], = struct.unpack("=Q", memory.read(8))
        return self.totals.copy()


def lowest(samples: list[collections.Counter]) -> Costs:
    """For each kind of cost, the count that RECURRENCES of the samples do not exceed."""
    return {name: count for name in set().union(*samples) if (count := sorted(it[name] for it in samples)[RECURRENCES - 1])}


def sample(meters: list[Meter], step: Callable[[], object]) -> list[collections.Counter]:
    """What one step costs each broker, together with whatever its timers do meanwhile."""
    def read() -> list[collections.Counter]:
        for meter in meters:
            check(meter.strace.poll() is None, "strace has ended")
            meter.settle()
        return [meter.read() for meter in meters]
    before = read()
    step()
    return [after - earlier for after, earlier in zip(read(), before, strict=True)]
