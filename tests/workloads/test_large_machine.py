"""Concurrency follows the cores and the log directories. Calls are held until the expected number of them overlap."""

import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from weirtest import brokers, records, stores
from weirtest.kit import check, equal, wait_until
from weirtest.large_machine import HOLD, Disks, Machine
from weirtest.tiered import Tiered
from weirtest.weir import Weir

CALLS = {"flushing": ("sync", "*/t-*.log"), "recovery": ("read", "*/t-*.log"), "retention": ("unlink", "*/t-*"),
         "moves": ("sync", "*/copy/*"), "compaction": ("read", "*/t-*.log"), "shutdown": ("sync", "*/.kafka_cleanshutdown*")}


@pytest.mark.parametrize("work", CALLS)
def test_twelve_directories_work_at_once(test, work):
    machine = Machine(test.scratch)
    server = Disks(machine, 12, 24, 3)
    with machine.delaying(HOLD, *CALLS[work]):
        has_ended = getattr(server, work)()
        wait_until(lambda: len({it.relative_to(server.dir).parts[0] for it in machine.held()}) == 12, lambda: f"a call on each disk: {machine.held()}")
    server.finish(has_ended)
    equal(server.stop(), 0, "the exit code")
    test.prove("12 calls overlap at the default budget, and the work ends")


@pytest.mark.parametrize(("work", "name", "disks", "count"), [
    ("flushing", "background.threads", 1, 3), ("compaction", "log.cleaner.threads", 1, 3),
    ("moves", "num.replica.alter.log.dirs.threads", 2, 6), ("recovery", "num.recovery.threads.per.data.dir", 1, 20)])
def test_a_thread_property_raises_the_work_in_one_directory(test, work, name, disks, count):
    machine = Machine(test.scratch)
    server = Disks(machine, disks, 24, 3, {name: count})
    with machine.delaying(HOLD, *CALLS[work]):
        has_ended = getattr(server, work)()
        wait_until(lambda: len(machine.held()) == count, lambda: f"{count} calls: {machine.held()}")
    server.finish(has_ended)
    test.prove(f"{count} calls overlap")


def test_remote_log_reader_threads_raises_the_downloads(test):
    machine, readers = Machine(test.scratch), 24
    with Tiered(test, stores.Directory(test.scratch / "store"), {"remote.log.reader.threads": readers}, 256, prefix=machine.prefix) as server:
        records.offload(server, "t", readers, 1, 1, 600_000)
        with ThreadPoolExecutor(readers) as pool, machine.delaying(HOLD, "open", "*/store/*.log"):
            reads = [pool.submit(records.await_fetch, server.wire(), "t", index, 0) for index in range(readers)]
            wait_until(lambda: len(machine.held()) == readers, lambda: f"{readers} downloads: {machine.held()}")
        check([it.result() for it in reads] == [next(records.values(index, 1, 600_000)) for index in range(readers)], "the records differ")


def test_the_plan_names_a_budget_that_uses_the_machine(test):
    command = [*Machine(test.scratch, "FILES").prefix, brokers.BINARY, "plan", "--override", "num.io.threads=40",
               "--override", "log.dirs=" + ",".join(f"{test.scratch}/{it}" for it in range(12))]
    budget = re.search(r"start with (memory.budget.bytes=\d+MiB)", subprocess.check_output(command, text=True))[1]
    small, large = (json.loads(subprocess.check_output([*command, "--format", "json", *more])) for more in ([], ["--override", budget]))
    equal((small["concurrency_budget_bytes"], large["concurrency_budget_bytes"]), (large["sum_bytes"], None), "the budgets in JSON")
    values = {it["name"]: it["value"] for it in large["concurrency"]}
    equal([values[it] for it in ("workers", "codecs", "flushes")], [64, 40, 12], "the limits")
    test.prove(budget)


def test_the_socket_size_follows_the_budget_and_a_plugins_downloads_its_heap():
    def limit(name, *properties):
        command = [brokers.BINARY, "plan", "--format", "json", *(f"--override={it}" for it in properties)]
        return {it["name"]: it["value"] for it in json.loads(subprocess.check_output(command))["concurrency"]}[name]
    with open("/proc/sys/net/ipv4/tcp_wmem") as sizes:
        tuned_kib = int(sizes.read().split()[-1]) // 1024
    equal([limit("socket KiB", f"socket.send.buffer.bytes={it}") for it in (-1, 102400)], [tuned_kib, 200], "the socket sizes")
    plugin = ["remote.log.storage.system.enable=true", "remote.log.storage.manager.class.name=org.example.Store", "remote.log.reader.threads=20"]
    equal([limit("downloads", *plugin, f"remote.log.storage.plugin.heap.bytes={it << 20}") for it in (424, 552, 2048)], [8, 12, 20], "the downloads")


def test_no_huge_page_precedes_main(test):
    # With these options, jemalloc gets huge pages from a kernel in the mode `madvise` too.
    server = Weir(test, prefix=["env", "_RJEM_MALLOC_CONF=thp:always,metadata_thp:always"])
    equal(re.findall(r"AnonHugePages:\s+(\d+)", Path(f"/proc/{server.pid}/smaps_rollup").read_text()), ["0"], "KiB in huge pages")
    test.prove("the process has no huge page")
