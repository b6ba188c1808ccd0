"""Records each instruction that a running weir executes for a request, on x86-64.

The broker's clock is stopped, so that no timer fires and no call seems slow. One worker is single-stepped, and all other threads sleep."""

import bisect
import contextlib
import mmap
import os
import platform
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from weirtest.costs import settle
from weirtest.kit import Skipped, equal, wait_until
from weirtest.weir import preloaded

STOPPED_CLOCK = r"""
#define _GNU_SOURCE
#include <fcntl.h>
#include <sched.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile struct timespec running, *stopped = &running;

__attribute__((constructor)) static void start(void) {
    stopped = mmap(0, sizeof running, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("CLOCK_FILE"), O_RDWR), 0);
}

int clock_gettime(clockid_t id, struct timespec *time) {
    if (id != CLOCK_MONOTONIC || !stopped->tv_sec) return syscall(SYS_clock_gettime, id, time);
    /* The clock creeps, so that a thread that spins until a timeout gets there. */
    if ((stopped->tv_nsec += 50) >= 1000000000) *stopped = (struct timespec){stopped->tv_sec + 1};
    *time = *stopped;
    return 0;
}

int epoll_wait(int file, struct epoll_event *events, int count, int timeout) {
    return syscall(SYS_epoll_wait, file, events, count, timeout && stopped->tv_sec ? -1 : timeout);
}

int sched_getaffinity(pid_t id, size_t size, cpu_set_t *set) {
    memset(set, 0, size);
    for (int cpu = 0; cpu < atoi(getenv("REPORTED_CPUS")); cpu++) CPU_SET_S(cpu, size, set);
    return 0;
}
"""
RECORD = struct.Struct("=4Q")
MOST_STEPS = 2_000_000
EPOLL_WAIT = "232"


class Step(NamedTuple):
    # The functions that are active, the innermost last.
    stack: tuple[str, ...]
    # The address of an atomic write, or 0.
    written: int
    takes_lock: bool


class Stepper:
    """Steps one broker, whose command must begin with `prefix`."""

    def __init__(self, test: Any, cpus: int) -> None:
        if platform.machine() != "x86_64":
            raise Skipped("the stepper decodes only the instructions of x86-64")
        self.test, self.program, self.pid, self.worker = test, test.scratch / "stepper", 0, 0
        self.clock, self.steps = self._mapped("clock", 16), self._mapped("steps", MOST_STEPS * RECORD.size)
        self.prefix: list[str] = preloaded(test, STOPPED_CLOCK, "clock", CLOCK_FILE=test.scratch / "clock", REPORTED_CPUS=cpus)
        self.symbols: list[tuple[int, str]] = []
        subprocess.run(["gcc", "-O2", "-o", self.program, Path(__file__).with_name("stepper.c")], check=True)

    def _mapped(self, name: str, size: int) -> mmap.mmap:
        with open(self.test.scratch / name, "w+b") as file:
            file.truncate(size)
            return mmap.mmap(file.fileno(), size)

    def observe(self, pid: int) -> None:
        self.pid, binary = pid, Path(f"/proc/{pid}/exe").resolve()
        start = int(next(it for it in Path(f"/proc/{pid}/maps").read_text().splitlines() if str(binary) in it).split("-")[0], 16)
        listed = subprocess.check_output(["nm", "--demangle", "--no-sort", "--defined-only", binary], text=True)
        self.symbols = sorted((start + int(it[:16], 16), it[19:]) for it in listed.splitlines())
        self.symbols.append((self.symbols[-1][0] + 1, "libc"))

    def _threads(self, file: str) -> Iterator[tuple[int, str]]:
        for thread in Path(f"/proc/{self.pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                yield int(thread.name), (thread / file).read_text()

    def poller(self) -> int | None:
        """The worker that waits for the sockets, and will therefore serve the next request."""
        workers = {thread for thread, name in self._threads("comm") if "tokio" in name}
        return next((thread for thread, call in self._threads("syscall") if thread in workers and call.split()[0] == EPOLL_WAIT), None)

    @contextlib.contextmanager
    def _running(self, *arguments: object) -> Iterator[int]:
        stepper = self.test.spawn(self.program, *arguments)
        try:
            equal(stepper.stdout.readline(), "attached\n", "the stepper")
            yield stepper.pid
            equal(stepper.poll(), None, "the exit code of the stepper")
        finally:
            stepper.terminate()
            stepper.wait()

    @contextlib.contextmanager
    def alone(self) -> Iterator[int]:
        """Stops the clock and all threads but the worker that polls the sockets. Yields that worker."""
        while True:
            self.worker = wait_until(self.poller, "a worker polls the sockets")
            with self._running("hold", *(thread for thread, _ in self._threads("comm") if thread != self.worker)):
                self.clock[:] = struct.pack("=qq", *divmod(time.monotonic_ns(), 10**9))
                try:
                    self.settle()
                    # A timer may have made another worker take over before that one was stopped.
                    if self.poller() == self.worker:
                        yield self.worker
                        return
                finally:
                    self.clock[:] = bytes(16)

    def settle(self) -> None:
        settle(lambda: [Path(f"/proc/{self.pid}/task/{self.worker}/status").read_text()])

    def trace(self, action: Callable[[], object]) -> list[Step]:
        """Within `alone`, the worker's steps from before `action` until it sleeps again."""
        with self._running(self.test.scratch / "steps", self.worker) as stepper:
            # A step is faster if it wakes no other CPU.
            for thread in (stepper, self.worker):
                os.sched_setaffinity(thread, {max(os.sched_getaffinity(0))})
            self.settle()
            self.steps[:8] = bytes(8)
            action()
            self.settle()
            count, found = int.from_bytes(self.steps[:8], "little"), []
        # The stack pointer at the entry of each active function, and the names up to it.
        frames: list[tuple[int, tuple[str, ...]]] = [(1 << 64, ())]
        for instruction, pointer, written, takes_lock in RECORD.iter_unpack(self.steps[8:8 + count * RECORD.size]):
            start, name = self.symbols[bisect.bisect(self.symbols, (instruction, "~")) - 1]
            while pointer > frames[-1][0]:
                frames.pop()
            if instruction == start:
                frames.append((pointer, (*frames[-1][1], name)))
            stack = frames[-1][1]
            found.append(Step(stack if stack[-1:] == (name,) else (*stack, name), written, bool(takes_lock)))
        return found
