"""Runs a day's rounds on Kafka, with or without the agent, and records the outcome of each case.

The broker is its own controller and its peer is weir, so that a run needs only one JVM."""

import asyncio
import contextlib
import os
import re
import subprocess
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

from overloaded.clients import DELIVERY_TIMEOUT_S, LONG_S, Client, Content, Producer, Unserved, end_offset, look_up, read_back, upload_once
from overloaded.plan import Day
from overloaded.rounds import ATTACH, EXPIRE, MIB, PEER, SUBJECT, Links, Lookups, Round, Writers
from overloaded.run import LOG_LINES, PROPERTIES
from overloaded.senders import Link, produce_body
from overloaded.verdict import AGENT_OPTIONS, SERVED, Service
from weirtest import agent, batches, brokers, frames, jvm, keyed, kit, wire
from weirtest.cluster import JVM, KAFKA_3, WEIR, Cluster

STATE, END = "state", "end"
# Each group commits this much metadata for each partition of the topic STATE.
STATE_PARTITIONS, METADATA_BYTES = 8, 25_000
DAY_MS, POLL_S = 86_400_000, 0.02
# After this time, a round continues without a request that is slow to arrive. That fails nothing.
STALL_S = 10
# No timer of Kafka ends a freeze, or reacts to a slow machine. The numbers of threads are Kafka's defaults.
HARM_PROPERTIES = {
    **PROPERTIES, "broker.session.timeout.ms": 1000 * LONG_S, "replica.lag.time.max.ms": 1000 * LONG_S, "num.network.threads": 3,
    "num.io.threads": 8, "log.cleaner.backoff.ms": 200, "offset.metadata.max.bytes": METADATA_BYTES, "offsets.topic.segment.bytes": 1 << 30,
    "offsets.commit.timeout.ms": 1000 * LONG_S, "offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1,
    "transaction.state.log.min.isr": 1,
    # The controller must write nothing in the full heap: whenever two writes overlap, it allocates another buffer of 8 MiB.
    "metadata.max.idle.interval.ms": 0}
# The exit also reveals an error that Kafka or the agent would catch. Without the other flags, a slow machine can cause one in a heap that suffices.
OUT_OF_MEMORY = ["-XX:+ExitOnOutOfMemoryError", "-XX:GCLockerRetryAllocationCount=1000", "-XX:-UseGCOverheadLimit"]


def cases(day: Day) -> list[str]:
    return [STATE, *(case for number, it in enumerate(day.rounds) for case in _cases_of(number, it)), END]


def _cases_of(number: int, it: Round) -> list[str]:
    return [*(work.name for work in (it.waiting, *it.works) if work), *(f"round-{number}-{event}" for event in it.events)]


def run(day: Day, kind: str, jar: Path) -> Service:
    host, options = day.host, AGENT_OPTIONS.get(kind)

    def prepare(cluster: Cluster) -> None:
        node = cluster[SUBJECT]
        node.properties |= {"log.cleaner.dedupe.buffer.size": host.cleaner_mib * MIB}
        collector = brokers.JVM_PERFORMANCE if host.collector == "G1" else [f"-XX:+Use{host.collector}GC"]
        node.java_options = [*collector, *(it for it in jvm.quick(KAFKA_3) if not it.endswith("GC")), *OUT_OF_MEMORY, f"-Xlog:gc:file={gc_log}"]
        if options is not None and host.starts_with_agent:
            node.java_options.append(f"-javaagent:{jar}={options}".removesuffix("="))
        cluster.add_broker(WEIR)

    with tempfile.TemporaryDirectory(prefix="weir-overloaded-") as scratch:
        test, gc_log = kit.Test(None, scratch, {}), Path(scratch, "gc.log")
        # The peer reports it when the subject exits.
        test.expect_errors("")
        with Cluster(test, [JVM], KAFKA_3, controllers=0, properties=HARM_PROPERTIES, heap=f"{host.heap_mib}m", prepare=prepare) as cluster:
            _create_topics(day, cluster)
            service = asyncio.run(Run(day, cluster, jar, options).serve())
            service.log += cluster[SUBJECT].tail(LOG_LINES)
            cluster[SUBJECT].kill()
        service.full_collections = dict(Counter(re.findall(r"Pause Full \((.*)\) \d+M->", gc_log.read_text())))
    service.cpu_s = sum(os.times()[:4])
    return service


def _create_topics(day: Day, cluster: Cluster) -> None:
    # The coordinators must not be on the peer.
    for name in ("__consumer_offsets", "__transaction_state"):
        cluster.create_topic([[SUBJECT]], {"cleanup.policy": "compact"}, name)
    cluster.create_topic([[SUBJECT]] * STATE_PARTITIONS, name=STATE)
    for it in (writers for each in day.rounds for writers in each.writers):
        config = {"min.insync.replicas": len(it.replicas), "compression.type": it.topic_codec.replace("none", "uncompressed")}
        # The markers of transactions have the broker's time, and must not roll the segment.
        compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "segment.ms": DAY_MS} if it.keys else {}
        cluster.create_topic([list(it.replicas)], config | compacted, it.name)


class Run:
    """`options` is None for plain Kafka."""

    def __init__(self, day: Day, cluster: Cluster, jar: Path, options: str | None) -> None:
        self.day, self.cluster, self.subject, self.jar, self.options = day, cluster, cluster[SUBJECT], jar, options
        self.service, self.groups = Service(), list[str]()
        self.retries: dict[str, Counter[str]] = defaultdict(Counter)
        self.is_attached = day.host.starts_with_agent

    async def serve(self) -> Service:
        with contextlib.suppress(Unserved):
            await self._step([STATE], self._case(STATE, self._fill()))
            for number, it in enumerate(self.day.rounds):
                await self._step(_cases_of(number, it), self._round(number, it))
            await self._step([END], self._case(END, self._end()))
        self.service.retries = {case: dict(it) for case, it in self.retries.items() if it}
        return self.service

    async def _step(self, names: list[str], work: Awaitable[None]) -> None:
        """A broker that runs out of memory fails all cases of the step, and ends the run."""
        self.service.outcomes |= dict.fromkeys(names, "unfinished")
        task = asyncio.ensure_future(work)
        while self.subject.running and not task.done():
            await asyncio.wait([task], timeout=0.2)
        if (errors := self._logged("OutOfMemoryError")) or not self.subject.running:
            task.cancel()
            self.service.outcomes |= dict.fromkeys(names, errors[0] if errors else f"the broker exited with {self.subject.process.returncode}")
            raise Unserved
        await task

    async def _case(self, name: str, work: Awaitable[str | None]) -> None:
        began = time.monotonic()
        try:
            if records := await work:
                self.service.records[name] = records
            self.service.outcomes[name] = SERVED
        except* Unserved as errors:
            first: BaseException = errors
            while isinstance(first, ExceptionGroup):
                first = first.exceptions[0]
            self.service.outcomes[name] = str(first)
        self.service.seconds[name] = round(time.monotonic() - began, 1)

    def _logged(self, pattern: str) -> list[str]:
        return [line for line in self.subject.log.read_text(errors="replace").splitlines() if re.search(pattern, line)]

    def _client(self, case: str, leader: int = SUBJECT) -> Client:
        return Client(self.cluster[leader].bootstrap, case, self.retries[case])

    async def _fill(self) -> None:
        """Commits offsets until the live objects have their share of the heap."""
        client, heap_bytes = self._client(STATE), self.day.host.heap_mib * MIB
        # The first producer id makes the controller write.
        await client.ask("InitProducerId", transactional_id=None, timeout_ms=0)
        partitions = [{"index": it, "offset": 0, "leader_epoch": -1, "metadata": "m" * METADATA_BYTES} for it in range(STATE_PARTITIONS)]
        missing_bytes = self.day.host.state_share * heap_bytes - await self._live_bytes()
        for number in range(int(missing_bytes / STATE_PARTITIONS / (METADATA_BYTES + 300))):
            self.groups.append(f"group-{number}")
            await client.ask("OffsetCommit", group=self.groups[-1], generation=-1, member="", topics=[{"name": STATE, "partitions": partitions}])
        self.service.state_share = await self._live_bytes() / heap_bytes

    async def _live_bytes(self) -> int:
        command = ["jcmd", *(f"-J{it}" for it in agent.QUICK), f"-J-Dsun.tools.attach.attachTimeout={1000 * DELIVERY_TIMEOUT_S}",
                   str(self.subject.pid), "GC.class_histogram"]
        done = await asyncio.to_thread(subprocess.run, command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if not (total := re.search(r"^Total +\d+ +(\d+)", done.stdout, re.MULTILINE)):
            raise Unserved(f"jcmd has failed: {done.stdout[-500:]}{done.stderr[-500:]}")
        return int(total[1])

    async def _end(self) -> None:
        if self.is_attached:
            await self._agent("status")
        await self._client(END).ask("Metadata", topics=None, create=False, authorized=False)

    async def _agent(self, command: str, *options: str) -> None:
        if self.options is not None:
            try:
                self.service.log += await asyncio.to_thread(agent.run, command, self.subject.pid, *options, copy=self.jar)
            except (kit.Failed, subprocess.TimeoutExpired) as error:
                raise Unserved(str(error)) from None

    async def _happen(self, event: str) -> None:
        if event == EXPIRE:
            await self._client(STATE).ask("DeleteGroups", groups=self.groups)
        elif event == ATTACH:
            await self._agent("attach", *filter(None, [self.options]))
            self.is_attached = True
        else:
            await self._agent("status")
            await self._agent("detach")
            self.is_attached = False

    async def _round(self, number: int, it: Round) -> None:
        """Each client's last request is incomplete until the events have happened."""
        gate, frozen, served = asyncio.Event(), asyncio.Event(), asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            if it.waiting:
                waiting = tasks.create_task(self._case(it.waiting.name, self._wait_for_follower(it.waiting, frozen, served)))
                waiting.add_done_callback(lambda _: frozen.set())
                await frozen.wait()
            works = [tasks.create_task(self._case(work.name, self._work(work, gate))) for work in it.works]
            for event in it.events:
                await self._case(f"round-{number}-{event}", self._happen(event))
            gate.set()
            await asyncio.wait(works)
            served.set()
        for work in it.works if it.waiting else ():
            if self.service.outcomes[work.name] != SERVED:
                self.service.outcomes[work.name] += ", while another partition's follower was frozen"

    async def _work(self, work: Writers | Lookups | Links, gate: asyncio.Event) -> str:
        if isinstance(work, Links):
            return await self._upload_beside_a_producer(work)
        if isinstance(work, Lookups):
            return await look_up(self._client(work.name), work, gate)
        content = Content(work)

        async def write(producer: Producer) -> None:
            await producer.begin()
            for left in reversed(range(work.requests)):
                await producer.send(content, None if left else gate)
            await producer.commit()

        async with asyncio.TaskGroup() as tasks:
            for producer in self._producers(work):
                tasks.create_task(write(producer))
        return await self._stored(work)

    async def _upload_beside_a_producer(self, links: Links) -> str:
        body, gate = produce_body(links.name, batches.build([bytes(links.value_bytes)]), 1000 * LONG_S, acks=links.acks), asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for number in range(links.clients):
                tasks.create_task(upload_once(Link(self.subject.bootstrap, f"{links.name}-{number}"), links, body, gate))
            await asyncio.sleep(links.pause_s)
            opened = asyncio.Event()
            opened.set()
            nearby = await self._work(links.nearby, opened)
            gate.set()
        return f"{await end_offset(self._client(links.name), links.name, committed=False)} of {links.clients} uploads, and {nearby}"

    def _producers(self, writers: Writers, is_patient: bool = False) -> list[Producer]:
        address = self.cluster[writers.replicas[0]].bootstrap
        return [Producer(address, writers, number, self.retries[writers.name], is_patient) for number in range(writers.clients)]

    async def _wait_for_follower(self, writers: Writers, frozen: asyncio.Event, served: asyncio.Event) -> str:
        """Sets `frozen` when the requests wait for the follower, which continues after `served`."""
        producers, content, first = self._producers(writers, is_patient=True), Content(writers), Content(replace(writers, value_bytes=30))
        for producer in producers:
            # Kafka keeps a transaction's first request while the coordinator verifies it.
            await producer.begin()
            await producer.send(first)
        [segment], unsent = self.subject.partition(writers.name).glob("*.log"), iter(producers)

        async def write(producer: Producer) -> None:
            await producer.send(content)
            await producer.commit()

        async with asyncio.TaskGroup() as tasks:
            self.cluster[PEER].pause()
            try:
                for producer in unsent:
                    end = segment.stat().st_size + len(content.data)
                    tasks.create_task(write(producer))
                    if not await _until(lambda end=end: segment.stat().st_size >= end, STALL_S):  # type: ignore[misc]
                        break
                frozen.set()
                await served.wait()
            finally:
                self.cluster[PEER].resume()
        for producer in unsent:
            await write(producer)
        return await self._stored(writers)

    async def _stored(self, writers: Writers) -> str:
        """Waits for the transactions' markers and for the cleaner, and reads the subject's replica."""
        topic, client = writers.name, self._client(writers.name, writers.replicas[0])
        deadline = time.monotonic() + DELIVERY_TIMEOUT_S
        while (end := await end_offset(client, topic, committed=True)) != await end_offset(client, topic, committed=False):
            if time.monotonic() > deadline:
                raise Unserved(f"a committed transaction is still open after {DELIVERY_TIMEOUT_S} s")
            await asyncio.sleep(POLL_S)
        if writers.keys:
            await self._compact(client, topic, end)
        return await read_back(self._client(topic), topic, end)

    async def _compact(self, client: Client, topic: str, end: int) -> None:
        def is_compacted() -> bool:
            return bool(keyed.cleaned_offset(self.subject.data, topic) >= end)

        def complaints() -> list[str]:
            return self._logged(rf"{topic}-0\b.*uncleanable")

        await client.deliver("Produce", produce_body(topic, frames.batch([b""], wire.TIME + 2 * DAY_MS, key=b"roll"), 1000 * LONG_S))
        await _until(lambda: is_compacted() or bool(complaints()), DELIVERY_TIMEOUT_S)
        if not is_compacted():
            raise Unserved("the partition is uncleanable" if complaints() else f"the partition is not compacted after {DELIVERY_TIMEOUT_S} s")


async def _until(condition: Callable[[], bool], timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not (holds := condition()) and time.monotonic() < deadline:
        await asyncio.sleep(POLL_S)
    return holds
