#!/usr/bin/env python3
"""Replays a production incident: three brokers, SASL, 79 MiB batches, replica fetchers and 200 readers of tiered storage, all at once.

1. Kafka 3.9.2 tiers to HDFS through a plug-in, and fails with "Cannot reserve N bytes of direct buffer memory".
2. weir doctor names the thread groups and the fix.
3. weir takes over the directories, properties and HDFS files, and serves the full load in 64 MiB per broker.
4. Kafka's own producers and consumers repeat a part of the load, at their default timeouts.
5. Kafka takes the cluster back, and reads what either has tiered.
6. A new cluster of Kafka, with the incident's settings and the agent's option heap, serves the load of step 3. --short and
   --without-agent omit this step.

With --tuned, a Kafka 3.9.2 that is tuned for memory gets the load of step 3 instead, and no other step runs.
With --agent, step 1 is followed by its own load again, on the same Kafka with weir-agent.jar: after a restart, or attached without one.
With --agent heap, only step 6 runs.

Prints a table, writes docs/images/replay.svg, and exits with 1 if a step does not hold. bench/replay.md describes the method.
Needs tests/setup.sh and tests/tier/setup.sh, 10 GiB of memory and 24 GB in TMPDIR. WEIR_BIN names the binary."""

import argparse
import contextlib
import functools
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]

from weirtest import measure

measure.in_venv()

import figures
from incident import chart, copies, deployment, stock
from incident.chart import size_text
from incident.clients import TIMEOUT_S, Client, Load, is_remote_only, write_history
from incident.data import History, Values, verify_consumed
from incident.deployment import BATCH_BYTES, BUDGET_MIB, CHILD_MIB, CLIENT_LISTENER, FETCH_BYTES, HISTORY, LARGE, LATER, MIB, Form
from incident.sampler import Samples, sampling, status_bytes
from weirtest import agent, jvm, plugins, stores
from weirtest.cluster import JVM, WEIR, Cluster
from weirtest.kit import Failed, Test, check, equal, wait_until
from weirtest.node import Node
from weirtest.tiered import await_offloaded, produce_all

WEIR_BIN = Path(os.environ.get("WEIR_BIN", ROOT / "target" / "release" / "weir"))
CHART = ROOT / "docs" / "images" / "replay.svg"
# The incident's failure: the error, with a network thread among its frames.
FAILURE = re.compile(r"OutOfMemoryError: (Cannot reserve (\d+) bytes of direct buffer memory.*)\n(?:\tat .*\n)*?\tat kafka\.network\.Processor\.poll")
THREAD_GROUPS = ("remote-log readers", f"network {CLIENT_LISTENER}", "request handlers", "replica fetchers")
FIX = "java -jar weir-agent.jar attach PID"
HADOOP_METRICS_CACHE_S = 10
COUNTERS = ("bytesin", "replicationbytesin", "replicationbytesout", "remotefetchbytes")


def weir(*arguments: object) -> str:
    command = [str(it) for it in (*plugins.on_hadoops_jdk(), WEIR_BIN, *arguments)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    check(done.returncode == 0, f"weir {' '.join(map(str, arguments))} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def counters(cluster: Cluster) -> dict[str, float]:
    """Of broker 1, for all topics."""
    page = cluster[1].metrics()
    return {name: float(page[f"kafka_server_brokertopicmetrics_{name}_total"]) for name in COUNTERS}


def leaderships(cluster: Cluster) -> dict[tuple[str, int], tuple[int, int]]:
    return {key: (it["leader"], it["epoch"]) for key, it in cluster.wait_in_sync(HISTORY, LARGE, timeout=TIMEOUT_S).items()}


def stored_records(cluster: Cluster, failed: Load) -> Values:
    """The batches that Kafka acknowledged, and those that it stored without a response."""
    ends: dict[tuple[str, int], int] = {}
    for node in cluster.brokers.values():
        with contextlib.closing(node.wire()) as client:
            ends |= client.offsets([(LARGE, n) for n, leader in enumerate(failed.form.leaders) if leader == node.id], -1)
    return {(it.partition, 0): it.value for it in failed.producers if it.offset is not None or ends[LARGE, it.partition]}


def record_load(load: Load, peak_bytes: int) -> None:
    figures.record("client errors", sum(bool(it.error) for it in load.clients))
    figures.record("peak MiB", peak_bytes / MIB)
    if waits := [it.longest_wait_s for it in load.producers if it.offset is not None]:
        figures.record("median batch, s", statistics.median(waits))
        figures.record("slowest batch, s", max(waits))


class Replay:
    def __init__(self, form: Form, scratch: Path, copies_too: bool = False) -> None:
        self.copies_too = copies_too
        self.form, self.scratch, self.test, self.history = form, scratch, Test(None, scratch, {}), History(form)
        self.rows = [["step", "what", "result"]]
        self.began, self.step = time.monotonic(), ""

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:4.0f} s  {text}", file=sys.stderr, flush=True)

    def begin(self, step: str) -> None:
        self.step = step
        self.say(step)

    def report(self, what: str, result: str) -> None:
        self.rows.append(["" if any(row[0] == self.step for row in self.rows) else self.step, what, result])
        self.say(f"  {what}: {result}")

    @contextlib.contextmanager
    def deployed(self, remedy: Callable[[Node], None] | None = None) -> Iterator[tuple[Cluster, stores.Hdfs]]:
        """A cluster of Kafka that has offloaded the tiered topic."""
        with contextlib.ExitStack() as running:
            hdfs = stores.Hdfs(self.scratch / "hdfs")
            running.callback(hdfs.stop)
            plugin = plugins.on_hdfs(hdfs) | {
                "kafka.libs": None, "rsm.config.staging.dir": self.scratch, "remote.log.metadata.manager.listener.name": "BROKER"}
            cluster = running.enter_context(deployment.new_cluster(self.test, self.form, plugin, remedy))
            self.fill(cluster)
            yield cluster, hdfs

    def run_tuned(self) -> None:
        """The clients' errors are a result, and do not fail the run."""
        self.begin("tuned Kafka 3.9.2")
        with self.deployed(deployment.tune) as (cluster, hdfs):
            self.serve_on_kafka(cluster, hdfs)

    def run_with_heap_limit(self, heap_mib: int) -> None:
        self.begin("6 Kafka with the agent")
        self.scratch /= "agent"
        self.scratch.mkdir()
        self.test = Test(None, self.scratch, {})
        with self.deployed(functools.partial(deployment.add_agent, heap_mib)) as (cluster, hdfs):
            self.report("heaps", size_text(heap_mib * MIB))
            leaders = leaderships(cluster)
            errors = self.serve_on_kafka(cluster, hdfs)
            for node in cluster.brokers.values():
                status = agent.run("status", node.pid)
                pools = [f"{it['name']} at most {size_text(int(it['peak']))}" for it in agent.rows(status, "pool")]
                counts = [f"{count} {name.replace('_', ' ')}" for name, count in agent.rows(status, "limited")[0].items()]
                self.report(f"pools of broker {node.id}", ", ".join(pools + counts))
                equal(node.log.read_bytes().count(b"OutOfMemoryError"), 0, f"the OutOfMemoryErrors of broker {node.id}")
            equal(errors, [], "the errors of the clients")
            equal(leaderships(cluster), leaders, "(leader, epoch) of the partitions")
            equal(cluster.compare_replicas(LARGE), len(self.form.leaders), "identical batches on all replicas")

    def serve_on_kafka(self, cluster: Cluster, hdfs: stores.Hdfs) -> list[str]:
        """Starts all clients together, as `serve` does, and returns their errors."""
        # No producer holds back its last byte for a reader, because its request would keep that reader's out of Kafka's memory pool.
        load, pids = Load(cluster, self.form, self.history, 1), [node.pid for node in cluster.brokers.values()]
        for client in load.clients:
            client.connect()
        start, opened = threading.Barrier(len(load.clients)), hdfs.opened_files()
        with measure.CpuTime(*pids) as cpu, sampling(pids) as samples, ThreadPoolExecutor(len(load.clients)) as pool:
            try:
                runs = [pool.submit(client.run, start) for client in load.clients]
                wait(runs[:len(load.producers)])
                load.enough.set()
                for run in runs:
                    run.result()
            finally:
                start.abort()
                load.abort()
        waits = [it.longest_wait_s for it in load.producers if it.offset is not None]
        errors = [it.error for it in load.clients if it.error]
        self.report("batches", f"{len(waits)} of {len(load.producers)} acknowledged"
                               + (f"; median {statistics.median(waits):.0f} s, slowest {max(waits):.0f} s" if waits else ""))
        self.report("remote reads", f"{size_text(load.read_bytes())}; longest wait of a reader {max(it.longest_wait_s for it in load.readers):.0f} s")
        self.report("client errors", "; ".join([f"{len(errors)} in {samples[-1][0]:.0f} s", *errors[:3]]))
        self.report("peak RssAnon", f"{', '.join(measure.mib(max(it)) for it in zip(*(sizes for _, sizes in samples), strict=True))} MiB")
        record_load(load, max(max(sizes) for _, sizes in samples))
        self.report("CPU time", f"{cpu.total:.0f} s in the three brokers, or {cpu.working:.0f} s without their compilers")
        time.sleep(HADOOP_METRICS_CACHE_S)
        self.report("calls to the store", f"{hdfs.opened_files() - opened:,}")
        return errors

    def run_with_agent(self, attaches: bool) -> None:
        self.begin("1 Kafka 3.9.2")
        with self.deployed() as (cluster, _):
            nodes = list(cluster.brokers.values())
            self.exhaust(cluster, Load(cluster, self.form, self.history, 0))
            self.begin("the agent, attached" if attaches else "the agent, after a restart")
            if attaches:
                statuses = [agent.run("attach", node.pid) for node in nodes]
                self.report("freed by the attach", size_text(int(agent.rows(statuses[0], "freed")[0]["bytes"])))
            else:
                for node in nodes:
                    node.java_options = [*(node.java_options or jvm.quick(cluster.version)), agent.flag()]
                self.roll(cluster, JVM, nodes)
            leaderships(cluster)
            errors = [node.log.read_bytes().count(b"OutOfMemoryError") for node in nodes]
            load = Load(cluster, self.form, self.history, 1)
            load.enough.set()
            with ThreadPoolExecutor(self.form.kafka_clients_at_once) as pool:
                list(pool.map(Client.run, load.interleaved()))
            equal([it.error for it in load.clients if it.error], [], "the errors of the clients")
            equal([node.log.read_bytes().count(b"OutOfMemoryError") for node in nodes], errors, "the brokers' OutOfMemoryErrors")
            cluster.compare_replicas(LARGE)
            self.report("the same load", f"{len(load.producers)} batches acknowledged and {size_text(load.read_bytes())} read, without an error")
            status = agent.run("status", nodes[0].pid)
            if not attaches:
                agent.check_two_windows(status)
            [cached] = agent.rows(status, "cached")
            self.report("cached", f"{size_text(int(cached['bytes']))} in {cached['threads']} threads; "
                                  f"at most {max(agent.threads(status).values()):,} bytes in one")
            senders = {(it["api"], it["principal"], it["topics"]) for it in agent.rows(status, "request")}
            check({("PRODUCE", f"User:{deployment.USER}", LARGE), ("REMOTE_READ", f"User:{deployment.USER}", HISTORY)} <= senders, status)
            self.say(status)

    def run(self) -> tuple[Samples, Samples, Samples]:
        """Returns the memory of Kafka, of weir, and of weir's children."""
        self.begin("1 Kafka 3.9.2")
        with self.deployed() as (cluster, hdfs):
            failed = Load(cluster, self.form, self.history, 0)
            kafka, requested_bytes = self.exhaust(cluster, failed)
            self.begin("2 weir doctor")
            self.diagnose(cluster, requested_bytes)
            self.begin("3 weir takes over")
            self.take_over(cluster)
            if self.copies_too:
                self.copy(cluster)
                # A restart empties the cache of remote segments, which those readers have filled.
                self.roll(cluster, WEIR, [cluster[1]])
            samples = self.serve(cluster, stored_records(cluster, failed), hdfs)
            self.begin("4 Java clients")
            self.report("default timeouts", stock.run(cluster, self.form, self.history))
            self.begin("5 Kafka takes back")
            self.hand_back(cluster, hdfs)
        return kafka, [(at, sizes[:3]) for at, sizes in samples], [(at, sizes[3:]) for at, sizes in samples]

    def hand_back(self, cluster: Cluster, hdfs: stores.Hdfs) -> None:
        """Broker 1 leads the tiered topics, and reads them through Kafka's own code."""
        cluster.create_topic([[1, 2, 3]], deployment.tiered_config(4 * MIB), LATER)
        with contextlib.closing(cluster[1].wire()) as client:
            produce_all(client, LATER, 0, [self.history.batch(0, offset) for offset in range(9)])
        equal([await_offloaded(node, LATER) for node in cluster.brokers.values()], [8] * 3, "the local log starts")
        self.roll(cluster, JVM, list(cluster.brokers.values())[:self.form.handed_back])
        for topic, values in ((HISTORY, self.history.values), (LATER, {(0, n): self.history.values[0, n] for n in range(9)})):
            verify_consumed(WEIR_BIN, cluster[1].addresses[CLIENT_LISTENER], topic, values)
        cluster.alter(LATER, {"retention.bytes": 1})
        wait_until(lambda: not any(f"/{LATER}-" in key for key in hdfs.objects()), "Kafka deletes weir's segments", pause=0.5)
        self.report("rollback", f"of {self.form.handed_back} of the brokers; Kafka reads the history, and reads and deletes what weir has tiered")

    def fill(self, cluster: Cluster) -> None:
        self.say("  writing the tiered topic")
        deployment.create_topics(cluster, self.form)
        write_history(cluster, self.history)

    def exhaust(self, cluster: Cluster, load: Load) -> tuple[Samples, int]:
        """Runs the clients a few at a time, or Kafka's heap would be exhausted before its direct memory. Returns the size that failed."""
        form, broker = self.form, cluster[1]
        self.report("scaled", f"heap and direct memory limit of {size_text(form.heap_mib * MIB)} for 16 GiB (1/{(16 << 10) // form.heap_mib}); "
                              f"only {form.kafka_clients_at_once} of the {len(load.clients)} clients at a time")
        load.enough.set()
        runs = []
        with ThreadPoolExecutor(form.kafka_clients_at_once) as pool:
            try:
                with sampling([broker.pid]) as samples:
                    clients = load.interleaved()
                    # A replica fetcher and a request handler have their buffers before the readers can exhaust the memory.
                    list(pool.map(Client.run, clients[:2]))
                    runs = [pool.submit(client.run) for client in clients[2:]]
                    failure = wait_until(lambda: FAILURE.search(broker.log.read_text(errors="replace")),
                                         lambda: f"a network thread cannot reserve direct memory:\n{broker.tail()}", TIMEOUT_S // 2, 0.1)
            finally:
                pool.shutdown(wait=False, cancel_futures=True)
                # A failed network thread never responds, also to a client that is only just connecting.
                while not all(run.done() for run in runs):
                    load.abort()
                    time.sleep(0.05)
        acknowledged = sum(it.offset is not None for it in load.producers)
        self.report("failure", failure[1])
        self.report("until then", f"{acknowledged} batches acknowledged, {size_text(load.read_bytes())} read, in {samples[-1][0]:.0f} s")
        self.report("peak RssAnon", f"{size_text(chart.peak_bytes(samples))} on broker 1")
        figures.record("Kafka fails after, s", samples[-1][0])
        figures.record("Kafka fails at, GiB", chart.peak_bytes(samples) / (1 << 30))
        return samples, int(failure[2])

    def diagnose(self, cluster: Cluster, requested_bytes: int) -> None:
        evidence = cluster.directory / "evidence"
        weir("doctor", "capture", "--pid", cluster[1].pid, "-o", evidence, "--timeout", TIMEOUT_S)
        text = weir("doctor", "--verbose", evidence, cluster[1].log)
        (self.scratch / "doctor.txt").write_text(text)
        report = json.loads(weir("doctor", evidence, cluster[1].log, "--format", "json"))
        (self.scratch / "doctor.json").write_text(json.dumps(report))
        shutil.rmtree(evidence)
        findings: dict[str, Any] = {it["id"]: it for it in report["findings"]}
        title = findings.get("direct-memory-exhausted", {}).get("title", "")
        check("Direct memory is exhausted" in title, f"the doctor does not report the failed request of {requested_bytes} bytes:\n{text}")
        self.report("finding", title)
        groups = {it["name"]: it for it in report["dumps"][0]["groups"]}
        equal(set(list(groups)[:len(THREAD_GROUPS)]), set(THREAD_GROUPS), "the largest thread groups")
        for name in THREAD_GROUPS:
            check(groups[name]["max_bytes"] >= FETCH_BYTES - MIB and name in text, f"the report lacks the large buffers of {name}:\n{text}")
            self.report(name, f"{groups[name]['sum_bytes']:,} bytes in {groups[name]['threads_with_bytes']} of {groups[name]['threads']} threads")
        fix = re.search(rf"^ *fix 1 +run ({FIX})", text, re.MULTILINE)
        check(fix, f"the first fix is not {FIX}:\n{text}")
        assert fix
        self.report("first fix", fix[1])

    def take_over(self, cluster: Cluster) -> None:
        """The runbook's rolling swap, beginning with the failed broker."""
        for node in cluster.brokers.values():
            node.properties |= deployment.weir_properties(node)
            node.write_properties()
            checked = weir("plan", "--takeover", node.file, *["--try-plugin", "--while-running"] * (node.id == 1))
            check(node.id != 1 or "read offsets" in checked, checked)
        self.report("weir plan --takeover", "accepts all three brokers while Kafka runs, and reads a segment through the plug-in")
        self.roll(cluster, WEIR, list(cluster.brokers.values()))
        self.report("differs", f"added {', '.join(deployment.weir_properties(cluster[1]))}; no property changed or removed")

    @staticmethod
    def roll(cluster: Cluster, kind: str, nodes: list[Node]) -> None:
        for node in nodes:
            node.swap(kind)
            cluster.wait_in_sync(timeout=TIMEOUT_S)
        wait_until(lambda: not cluster.elect(), "the preferred leaders are elected")
        cluster.wait_partitions(None, lambda it: all(p["leader"] == p["replicas"][0] for p in it.values()), "the preferred leaders")
        for topic in (HISTORY, LARGE):
            cluster.wait_serving(topic)

    def copy(self, cluster: Cluster) -> None:
        """Times plain copies of the batches' bytes to three files each, while weir serves only the readers."""
        load = Load(cluster, self.form, self.history, 1)
        with ThreadPoolExecutor(len(load.readers)) as pool:
            try:
                runs = [pool.submit(reader.run) for reader in load.readers]
                wait_until(lambda: any(it.has_records or it.error for it in load.readers), "a reader gets records", TIMEOUT_S)
                seconds = copies.measure(self.scratch, len(load.producers), BATCH_BYTES)
                load.enough.set()
                wait(runs)
            finally:
                load.abort()
        equal([it.error for it in load.readers if it.error], [], "the errors of the readers")
        self.report("plain copies", f"{seconds:.0f} s beside the same readers, who got {size_text(load.read_bytes())}")

    def serve(self, cluster: Cluster, earlier: Values, hdfs: stores.Hdfs) -> Samples:
        """Starts all clients together. The readers continue until the last batch is acknowledged."""
        nodes, load = list(cluster.brokers.values()), Load(cluster, self.form, self.history, 1)
        check(is_remote_only(cluster, self.history), "a broker has the history on its disk")
        leaders, before, store_before = leaderships(cluster), counters(cluster), hdfs.sent_packets()
        children = [pid for node in nodes for pid in node.children()]
        start = threading.Barrier(len(load.clients) + 1)
        for client in load.clients:
            client.connect()
        for producer in load.producers:
            producer.readers = load.readers
        self.report("load", f"{len(load.producers)} batches of {size_text(BATCH_BYTES)} ({'/'.join(map(str, self.form.producers))} by leader) "
                            f"with acks=all to 3 replicas, and {len(load.readers)} readers of {size_text(FETCH_BYTES)} on broker 1")
        with sampling([node.pid for node in nodes] + children) as samples, ThreadPoolExecutor(len(load.clients)) as pool:
            try:
                runs = [pool.submit(client.run, start) for client in load.clients]
                start.wait()
                wait(runs[:len(load.producers)])
                served, during = sum(it.read_bytes > 0 for it in load.readers), counters(cluster)
                load.enough.set()
                for run in runs:
                    run.result()
            finally:
                start.abort()
                load.abort()
        errors = [it.error for it in load.clients if it.error]
        check(not errors, f"{len(errors)} clients failed:", *errors[:5],
              *(line for node in nodes for line in node.log.read_text(errors="replace").splitlines() if " connection " in line and "WARN" in line))
        waits = [it.longest_wait_s for it in load.producers]
        self.report("client errors", f"0 in {samples[-1][0]:.0f} s, without retries; median batch {statistics.median(waits):.0f} s, slowest {max(waits):.0f} s, "
                                     f"longest wait of a reader {max(it.longest_wait_s for it in load.readers):.0f} s")

        overlap_s = min(max(it.ended for it in load.producers), *(it.ended for it in load.readers)) - max(it.began for it in load.clients)
        grown = {name: during[name] - before[name] for name in COUNTERS}
        check(overlap_s > 0 and all(grown.values()), f"the loads did not overlap: {overlap_s:.1f} s, {grown}")
        self.report("at once", f"for {overlap_s:.0f} s: broker 1 took {size_text(grown['bytesin'])} from producers and "
                               f"{size_text(grown['replicationbytesin'])} from leaders, and sent {size_text(grown['replicationbytesout'])} to "
                               f"followers and {size_text(grown['remotefetchbytes'])} to {served} readers")

        remote_bytes = counters(cluster)["remotefetchbytes"] - before["remotefetchbytes"]
        check(remote_bytes >= load.read_bytes() and is_remote_only(cluster, self.history),
              f"only {remote_bytes:.0f} of {load.read_bytes()} bytes came from the remote store")
        remote = f"{size_text(load.read_bytes())} compared byte for byte, from {size_text(sum(map(len, self.history.logs)))} that no broker has in its log"
        # Hadoop caches its metrics for 10 s.
        wait_until(lambda: hdfs.sent_packets() - store_before >= FETCH_BYTES >> 16, "the DataNode counts the reads", pause=0.5)
        self.report("remote reads", f"{remote}; the DataNode sent at least {hdfs.sent_packets() - store_before:,} packets")

        large = {**earlier, **{(it.partition, it.offset or 0): it.value for it in load.producers}}
        equal(len(large), len(earlier) + len(load.producers), "batches with an offset of their own")
        for topic, values in ((HISTORY, self.history.values), (LARGE, large)):
            verify_consumed(WEIR_BIN, nodes[0].addresses[CLIENT_LISTENER], topic, values)
        self.report("weir consume", f"all {len(self.history.values):,} tiered and {len(large)} large records intact"
                                    + (f", {len(earlier)} of those from Kafka" if earlier else ""))

        # A fenced broker loses its leaderships, which raises their epochs.
        equal(leaderships(cluster), leaders, "(leader, epoch) of the partitions")
        equal(cluster.compare_replicas(LARGE), len(large), "identical batches on all replicas")
        shrinks = sum(node.metric("kafka_server_replicamanager_isrshrinks_total") for node in nodes)
        self.report("cluster", f"no broker fenced, no leader change, {shrinks:.0f} ISR shrinks, replicas identical")
        figures.record("ISR shrinks", shrinks)

        peaks = [max(node.peak_bytes(), *(sizes[n] for _, sizes in samples)) for n, node in enumerate(nodes)]
        check(max(peaks) <= BUDGET_MIB * MIB, f"peak RssAnon of {peaks} bytes exceeds the budget")
        self.report("peak RssAnon", f"{', '.join(f'{peak / MIB:.1f}' for peak in peaks)} of {BUDGET_MIB} MiB; with mapped files (VmHWM) "
                                    f"{size_text(max(status_bytes(node.pid, 'VmHWM') for node in nodes))}")
        equal([pid for node in nodes for pid in node.children()], children, "the plug-in's processes")
        largest = max(status_bytes(pid, "VmHWM") for pid in children)
        check(largest < CHILD_MIB * MIB, f"a plug-in's JVM took {largest} bytes")
        self.report("the plug-in's JVM", f"at most {size_text(max(max(sizes[3:]) for _, sizes in samples))}; with mapped files {size_text(largest)}")
        record_load(load, max(peaks))
        figures.record("the plug-in's JVM, peak MiB", max(max(sizes[3:]) for _, sizes in samples) / MIB)
        return samples


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--short", action="store_true", help="steps 1 to 5 with 8 batches, 25 readers, and a smaller heap and history; writes no chart")
    parser.add_argument("--chart", type=Path, default=CHART, metavar="FILE", help="where to write the chart (default: the published one)")
    parser.add_argument("--keep", action="store_true", help="keep the doctor's report, and the logs and data of the last step")
    parser.add_argument("--check", action="store_true", help="has no effect, because every step is always checked")
    parser.add_argument("--copies", action="store_true", help="first time plain copies of the same bytes beside the same readers")
    parser.add_argument("--tuned", action="store_true", help="only run the load of step 3 on a Kafka that is tuned for memory; writes no chart")
    parser.add_argument("--agent", choices=["restart", "attach", "heap"],
                        help="after step 1, only repeat its load with the agent; heap runs only step 6; writes no chart")
    parser.add_argument("--without-agent", action="store_true", help="omit step 6")
    parser.add_argument("--heap-mib", type=int, default=deployment.FULL.heap_mib, help="the brokers' heaps in step 6 (default %(default)s)")
    options = parser.parse_args()
    if options.agent and (options.tuned or options.check or options.copies):
        parser.error("--agent does not run weir: omit --tuned, --check and --copies")
    if options.tuned and (options.check or options.copies):
        parser.error("--tuned does not run weir: omit --check and --copies")
    scratch = Path(tempfile.mkdtemp(prefix="weir-replay-"))
    replay = Replay(deployment.SHORT if options.short else deployment.FULL, scratch, options.copies)
    try:
        if options.tuned:
            replay.run_tuned()
            return 0
        if options.agent == "heap":
            replay.run_with_heap_limit(options.heap_mib)
            return 0
        if options.agent:
            replay.run_with_agent(options.agent == "attach")
            return 0
        samples = replay.run()
        if not options.short and not options.without_agent:
            # Each cluster stores 17 GiB.
            shutil.rmtree(scratch / "cluster")
            replay.run_with_heap_limit(options.heap_mib)
    except Failed as failure:
        print(f"FAIL in step {replay.step}: {failure}", file=sys.stderr)
        return 1
    finally:
        measure.print_table(replay.rows)
        if options.keep:
            print(f"kept {scratch}")
        else:
            shutil.rmtree(scratch)
    if not options.short:
        options.chart.write_text(chart.draw(*samples), encoding="utf-8")
        print(f"wrote {options.chart}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
