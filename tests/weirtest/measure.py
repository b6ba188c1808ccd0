"""What the attacks and the benchmarks measure a broker with: its CPU time, its anonymous memory from /proc, our
C programs, and topics."""

import contextlib
import ctypes
import json
import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

from weirtest import brokers
from weirtest.brokers import INTEROP

VENV = INTEROP / "venv" / "bin" / "python"
LIBC = ctypes.CDLL(None)
MIB = 1 << 20


def in_venv():
    """Starts this script again with the Python that has the clients."""
    if not VENV.exists():
        sys.exit("not set up: run tests/setup.sh")
    if Path(sys.prefix) != VENV.parents[1]:
        os.execv(VENV, [str(VENV), *sys.orig_argv[1:]])


def cpu_seconds(pid):
    """User and system time that a process has used so far, to the nanosecond: a paced piece takes a tenth of a second."""
    clock = ctypes.c_int()
    if error := LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise ProcessLookupError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def thread_names(pid: int) -> list[str]:
    """Without the threads that end meanwhile."""
    names = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            names.append((thread / "comm").read_text().strip())
    return names


def compiler_seconds(pid):
    """The part of `cpu_seconds` that the compilers of a JVM have used; 0 for any other process."""
    ticks = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, fields = (thread / "stat").read_text().rsplit(")", 1)
            if "CompilerThre" in name:
                ticks += sum(map(int, fields.split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def working_seconds(pid: int) -> float:
    """`cpu_seconds` without `compiler_seconds`."""
    return cpu_seconds(pid) - compiler_seconds(pid)


class CpuTime:
    """The CPU time that some processes use while it is open: `total`, `working` without the JIT compilers, and their share `compiling`."""

    def __init__(self, *pids):
        self.pids = pids

    def _read(self):
        return sum(map(cpu_seconds, self.pids)), sum(map(compiler_seconds, self.pids))

    def __enter__(self):
        self._before = self._read()
        return self

    def __exit__(self, error, *_):
        if not error:
            self.total, compiled = (after - before for after, before in zip(self._read(), self._before))
            self.working, self.compiling = self.total - compiled, compiled / self.total if compiled else 0


def rss_anon(pid):
    """Anonymous memory in bytes, 0 when the process has gone."""
    try:
        for line in Path(f"/proc/{pid}/status").read_text().splitlines():
            if line.startswith("RssAnon:"):
                return int(line.split()[1]) * 1024
    except (FileNotFoundError, ProcessLookupError):
        pass
    return 0


class SampledPeak:
    """Calls `read` at an interval while it is open; `peak` is the largest result."""

    def __init__(self, read, interval_s, initial=0):
        self.peak, self._read, self._interval_s, self._stop = initial, read, interval_s, threading.Event()

    def __enter__(self):
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        return self

    def _run(self):
        while not self._stop.wait(self._interval_s):
            self.peak = max(self.peak, self._read())

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()


class Peak(SampledPeak):
    """Samples RssAnon every 20 ms while it is open; `peak` in bytes."""

    def __init__(self, pid):
        super().__init__(lambda: rss_anon(pid), 0.02, initial=rss_anon(pid))


def socket_memory(address, state="connected"):
    """Bytes in the receive and send queues of each socket that a server has accepted on `address`, with the kernel's overhead."""
    listing = subprocess.check_output(["ss", "-tmnH", "state", state, "src", address], text=True)
    return [int(received) + int(queued) for received, queued in re.findall(r"skmem:\(r(\d+),.*?,w(\d+)", listing)]


class SocketPeak(SampledPeak):
    """Samples the sum of `socket_memory` every 250 ms while it is open."""

    def __init__(self, address):
        super().__init__(lambda: sum(socket_memory(address)), 0.25)


def program(name, *args, timeout=600):
    """Runs one of our C programs and returns the JSON object it prints."""
    done = subprocess.run([str(INTEROP / "bin" / name), *map(str, args)], capture_output=True, text=True, timeout=timeout,
                          stdin=subprocess.DEVNULL, preexec_fn=brokers.die_with_parent)
    if not done.stdout.startswith("{"):
        raise RuntimeError(f"{name} {' '.join(map(str, args))}: exit {done.returncode}: {done.stderr[-2000:]}")
    result = json.loads(done.stdout)
    if done.stderr:
        result["stderr"] = done.stderr[-2000:]
    return result


def admin(bootstrap):
    from confluent_kafka.admin import AdminClient
    return AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})


def make_topic(bootstrap, name, partitions, **config):
    """Creates a topic and waits until each partition takes a record (and keeps it: offset 0)."""
    from confluent_kafka import Producer
    from confluent_kafka.admin import NewTopic
    settings = {k.replace("_", "."): str(v) for k, v in config.items()}
    client = admin(bootstrap)
    client.create_topics([NewTopic(name, partitions, 1, config=settings)])[name].result(300)
    p = Producer({"bootstrap.servers": bootstrap, "acks": "all", "message.timeout.ms": 300000, "log_level": 0})
    failed = []
    for i in range(partitions):
        p.produce(name, b"first", partition=i, on_delivery=lambda e, m: e and failed.append(e))
    if p.flush(300) or failed:
        raise RuntimeError(f"the partitions of {name} take no records: {failed[:1]}")


def drop_topic(bootstrap, name):
    client = admin(bootstrap)
    try:
        client.delete_topics([name])[name].result(300)
    except Exception as e:  # a broker that an attack has ended
        return str(e)


def mib(value):
    return f"{value / MIB:.0f}"


def print_table(rows):
    """Rows of strings, the first one the heading, as Markdown."""
    widths = [max(len(str(r[i])) for r in rows) for i in range(len(rows[0]))]
    for n, row in enumerate(rows):
        print("| " + " | ".join(str(c).ljust(w) for c, w in zip(row, widths)) + " |")
        if n == 0:
            print("|" + "|".join("-" * (w + 2) for w in widths) + "|")
    sys.stdout.flush()
