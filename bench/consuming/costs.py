"""What a shared memory limit costs a Java application: traffic, round trips, poll sizes and rate."""

import contextlib
import functools
import itertools
import json
import os
import re
import select
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import figures
import paired
from consuming.site import LIMIT_BYTES, MAX_TRAFFIC, Site, check_consumer, create_topic, jars_of, java_for_memory, matching
from weirtest import measure
from weirtest.measure import MIB, brokers

ROUND_TRIP_SECONDS, SLOW_BYTES_PER_SECOND = 0.020, 30_000
VALUE_BYTES = 1000
BATCHES = {"16 KiB": 16384, "1 MB": 1_000_000}
# The records that each consumer reads, by the microseconds of work for each record.
RECORDS = {0: 20_000, 2000: 3000}
MIRRORED_RECORDS, MIRRORED_PARTITIONS = 24_000, 4
RATE_GATE = paired.Gate(0.8)
TIMEOUT_SECONDS = 300


class Link:
    """A proxy for one listener. It delays each request by the round trip, and counts Fetch requests and the bytes of responses."""

    def __init__(self, bytes_per_second: int | None = None) -> None:
        self.bytes_per_second, self.broker_port = bytes_per_second, brokers.free_port()
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=512)
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.lock, self.fetches, self.received_bytes = threading.Lock(), 0, 0
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            ends = self.listener.accept()[0], socket.create_connection(("127.0.0.1", self.broker_port))
            for end, forward in zip(ends, (self._requests, self._responses), strict=True):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=forward, args=ends, daemon=True).start()

    def _requests(self, consumer: socket.socket, broker: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while size := consumer.recv(4, socket.MSG_WAITALL):
                request = consumer.recv(int.from_bytes(size, "big"), socket.MSG_WAITALL)
                with self.lock:
                    self.fetches += request.startswith(b"\0\1")
                time.sleep(ROUND_TRIP_SECONDS)
                broker.sendall(size + request)
        with contextlib.suppress(OSError):
            broker.shutdown(socket.SHUT_RDWR)

    def _responses(self, consumer: socket.socket, broker: socket.socket) -> None:
        with contextlib.suppress(OSError), consumer, broker:
            while data := broker.recv(4096 if self.bytes_per_second else 1 << 18):
                with self.lock:
                    self.received_bytes += len(data)
                consumer.sendall(data)
                if self.bytes_per_second:
                    time.sleep(len(data) / self.bytes_per_second)
            consumer.shutdown(socket.SHUT_RDWR)


class Bench:
    def __init__(self, site: Site) -> None:
        from confluent_kafka import Producer
        self.directory, self.jar, self.limits = site.directory, site.jar, site.limits
        self.log = self.directory / "java.log"
        self.far, self.slow = Link(), Link(SLOW_BYTES_PER_SECOND)
        ports = brokers.free_port(), brokers.free_port()
        listeners = {"PLAINTEXT": ports[0], "CONTROLLER": ports[1], "FAR": self.far.broker_port, "SLOW": self.slow.broker_port}
        broker = brokers.Broker("weir", self.directory / "far-broker", {
            "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in listeners.items()),
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{ports[0]},FAR://{self.far.address},SLOW://{self.slow.address}",
            "listener.security.protocol.map": ",".join(f"{name}:PLAINTEXT" for name in listeners)}, ports=ports)
        site.stack.callback(broker.kill)
        self.near = broker.bootstrap
        for batch_bytes, records in itertools.product(BATCHES.values(), RECORDS.values()):
            producer = Producer({"bootstrap.servers": self.near, "linger.ms": 1000, "batch.size": batch_bytes})
            create_topic(self.near, topic := f"{batch_bytes}-{records}", 1)
            producer.list_topics(topic)
            for _ in range(records):
                producer.produce(topic, os.urandom(VALUE_BYTES), partition=0)
            if producer.flush(TIMEOUT_SECONDS):
                raise RuntimeError(f"cannot fill {topic}")
        create_topic(self.near, "empty", 1)
        self.class_path = site.class_path("Backlog")

    @contextlib.contextmanager
    def java(self, limit_bytes: int | None, jvm: list[str], *arguments: object) -> Iterator[subprocess.Popen[bytes]]:
        """A JVM with weir's consumer under that limit, or with the stock one."""
        agent = [f"-javaagent:{self.jar}", f"-Dweir.memory={limit_bytes}"] if limit_bytes else []
        with self.log.open("ab") as log:
            process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *jvm, "-Xmx1g", *agent, *map(str, arguments)], bufsize=0,
                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, cwd=self.directory)
        try:
            yield process
            check_consumer(process.pid, bool(agent))
        finally:
            process.kill()
            process.communicate()

    def backlog(self, limit_bytes: int | None, batch_bytes: int, count: int, work_micros: int,
                *neighbours: object) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        records = RECORDS[work_micros]
        return self.java(limit_bytes, java_for_memory(), f"-Dlog4j2.configurationFile={brokers.JAVA}/log4j2.properties", "-cp", self.class_path,
                         "Backlog", self.far.address, f"{batch_bytes}-{records}", records, count, work_micros, *neighbours)

    def turn(self, process: subprocess.Popen[bytes]) -> paired.Figures:
        assert process.stdin and process.stdout
        self.far.fetches = self.far.received_bytes = resident_bytes = 0
        process.stdin.write(b"\n")
        while not select.select([process.stdout], [], [], 0.02)[0]:
            resident_bytes = max(resident_bytes, int(measure.rss_anon(process.pid)))
        if not (line := process.stdout.readline()):
            raise RuntimeError(f"the program has ended:\n{self.log.read_text()[-3000:]}")
        return {**json.loads(line), "resident_bytes": resident_bytes, "fetches": self.far.fetches, "received_bytes": self.far.received_bytes}

    def traffic(self, name: str) -> list[paired.Verdict]:
        """Every consumer reads its topic to the end, so nothing stays buffered. A limit that a warning advises is measured too."""
        rows = [["batch", "ms per record", "consumers", "limit", "RssAnon", "charged", "received / delivered", "fetches", "records per poll",
                 "MB/s", "longest wait, s", "result"]]
        verdicts, batch_bytes = [], BATCHES[name]
        for work_micros, count in itertools.product(RECORDS, (1, 16, 50)):
            records, pending = RECORDS[work_micros] * count, [None, LIMIT_BYTES]
            while pending:
                limit_bytes = pending.pop(0)
                self.log.write_text("")
                with self.backlog(limit_bytes, batch_bytes, count, work_micros) as process:
                    it = self.turn(process)
                traffic = it["received_bytes"] / records / VALUE_BYTES
                advice = re.findall(r"a limit of (\d+) MiB would suffice", self.log.read_text())
                if advice and limit_bytes == LIMIT_BYTES:
                    pending.append(int(advice[-1]) * MIB)
                if limit_bytes:
                    must_warn = work_micros and count * batch_bytes > limit_bytes
                    is_advice_right = limit_bytes == LIMIT_BYTES if advice else not must_warn
                    verdicts.append(paired.Verdict.of(it["charged_bytes"] <= limit_bytes and traffic <= MAX_TRAFFIC and is_advice_right))
                consumer = {None: "stock", LIMIT_BYTES: "limited"}.get(limit_bytes, "as advised")
                rate_mb = records * VALUE_BYTES / it["seconds"] / 1e6
                figures.record(f"{name}, {work_micros / 1000:g} ms per record, {count} consumers, {consumer}, MB/s", rate_mb)
                rows.append([name, f"{work_micros / 1000:g}", str(count), str(limit_bytes // MIB) if limit_bytes else "stock",
                             f"{it['resident_bytes'] / MIB:.0f}", f"{it['charged_bytes'] / MIB:.1f}" if limit_bytes else "", f"{traffic:.2f}",
                             str(it["fetches"]), f"{records / it['polls']:.0f}", f"{rate_mb:.1f}",
                             f"{it['wait_seconds']:.1f}", str(verdicts[-1]) + ", warns" * bool(advice) if limit_bytes else ""])
                print(" ", *rows[-1], flush=True)
        print("\nOne run each. Memory is the peak in MiB.")
        measure.print_table(rows)
        return verdicts

    def neighbours(self, batch: str) -> list[paired.Comparison]:
        others = {"49 idle ones": (self.near, "empty", 49), "ten on a slow link": (self.slow.address, f"{BATCHES[batch]}-{RECORDS[0]}", 10)}
        with contextlib.ExitStack() as stack:
            turns = {name: functools.partial(self.turn, stack.enter_context(self.backlog(LIMIT_BYTES, BATCHES[batch], 1, 0, *arguments)))
                     for name, arguments in {"alone": (), **others}.items()}
            for turn in turns.values():
                turn()
            return paired.take(turns, self.limits, lambda results: [
                results.compare(f"{batch}: a consumer's rate beside {name} / alone", "seconds", "alone", name, RATE_GATE) for name in others]).comparisons

    def mirror(self, jars: Path, target: str) -> list[paired.Verdict]:
        with self._mirror("stock", None, jars, target) as stock, self._mirror("limited", LIMIT_BYTES, jars, target) as limited:
            for turn in (stock, limited) * 2:
                turn()
            results = paired.take({"stock": stock, "limited": limited}, self.limits, lambda results: [
                results.compare("MirrorMaker with exactly-once: rate with the limit / stock", "seconds", "stock", "limited", RATE_GATE)])
        for name in results.turns:
            print(f"  MirrorMaker, {name}: {MIRRORED_RECORDS / results.median(name, 'seconds'):.0f} records/s")
        return paired.report(results.comparisons)

    @contextlib.contextmanager
    def _mirror(self, name: str, limit_bytes: int | None, jars: Path, target: str) -> Iterator[paired.Turn]:
        """`name` is the source cluster's alias and its topic. A turn commits a backlog at once, and waits for its committed copy."""
        from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
        create_topic(self.near, name, MIRRORED_PARTITIONS)
        internal = ("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.", "offset.storage.", "status.storage.", "config.storage.")
        properties = {
            "clusters": f"{name},target", f"{name}.bootstrap.servers": self.far.address, "target.bootstrap.servers": target,
            f"{name}->target.enabled": "true", f"{name}->target.topics": name, "tasks.max": MIRRORED_PARTITIONS,
            "target.exactly.once.source.support": "enabled", f"{name}.consumer.isolation.level": "read_committed",
            "dedicated.mode.enable.internal.rest": "true", "listeners": f"http://127.0.0.1:{brokers.free_port()}",
            "sync.topic.acls.enabled": "false", "plugin.discovery": "service_load", **{f"{it}replication.factor": 1 for it in internal}}
        (self.directory / name).write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        producer = Producer({"bootstrap.servers": self.near, "transactional.id": name, "linger.ms": 1000})
        producer.init_transactions(TIMEOUT_SECONDS)
        copies = Consumer({"bootstrap.servers": target, "group.id": name, "fetch.wait.max.ms": 20})

        def turn() -> paired.Figures:
            producer.begin_transaction()
            for number in range(MIRRORED_RECORDS):
                producer.produce(name, os.urandom(VALUE_BYTES), partition=number % MIRRORED_PARTITIONS)
            producer.commit_transaction(TIMEOUT_SECONDS)
            began, left = time.monotonic(), MIRRORED_RECORDS
            while left:
                if time.monotonic() - began > TIMEOUT_SECONDS:
                    raise RuntimeError(f"MirrorMaker has not copied {left} records:\n{self.log.read_text()[-3000:]}")
                if not copies.assignment() and f"{name}.{name}" in copies.list_topics().topics:
                    copies.assign([TopicPartition(f"{name}.{name}", it, OFFSET_BEGINNING) for it in range(MIRRORED_PARTITIONS)])
                left -= sum(not it.error() for it in copies.consume(min(left, 2000), 0.5))
            return {"seconds": time.monotonic() - began}

        with contextlib.closing(copies), self.java(limit_bytes, ["java", *brokers.QUICK], f"-Dlog4j.configuration=file:{brokers.JAVA}/log4j.properties", "-cp",
                                                   f"{jars}/*", "org.apache.kafka.connect.mirror.MirrorMaker", name, "--clusters", "target"):
            yield turn


def traffic(site: Site) -> list[paired.Verdict]:
    names, bench = matching(list(BATCHES), site.options.only), Bench(site)
    return [verdict for name in names for verdict in bench.traffic(name)]


def neighbours(site: Site) -> list[paired.Verdict]:
    names, bench = matching(list(BATCHES), site.options.only), Bench(site)
    return paired.report([it for name in names for it in bench.neighbours(name)])


def mirror(site: Site) -> list[paired.Verdict]:
    return Bench(site).mirror(jars_of("MirrorMaker"), site.broker.bootstrap)
