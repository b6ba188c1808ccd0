"""weir's own clients as workloads: weir-client's producers and consumer, and the Java and Python consumers.

They share a topic with Kafka's Java client, which is the oracle for progress. Consumers print the lines of tests/client/peers.py.

    write       reads `VALUE PARTITION`; prints `acked VALUE OFFSET`
    transact    reads `NAME PARTITION,... commit|abort`, and writes `NAME/PARTITION` to each partition and an offset to the group
                NAME; prints `acked` lines, then `committed NAME` or `aborted NAME` if it was told so, then `done NAME`"""

import contextlib
import itertools
import math
import os
import queue
import random
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from weirtest import brokers, history, java_package, python_package
from weirtest.cluster import KAFKA_4
from weirtest.history import History, Transaction, Write
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.load import MIN_ISR, Worker
from weirtest.randomized.audit import Audit
from weirtest.randomized.clients import Clients
from weirtest.randomized.late_requests import CLIENT_PREFIX
from weirtest.randomized.schedule import BROKERS, PLAIN, Step
from weirtest.randomized.views import current_view

TOPIC, INDEXES = "programs", range(3)
FIRST_STRANDING = 600
# How long a broker stays cut off if Kafka's client does not follow either.
ORACLE_S = 30
# A client that waits at a deposed leader gets no error, and notices the new one only with its periodic refresh.
COMMON = {"metadata.max.age.ms": 10_000}
TIMEOUTS = {"request.timeout.ms": 5000}
CONSUMER = {"auto.offset.reset": "earliest", "isolation.level": "read_committed"}


def with_strandings(steps: list[Step], seed: int) -> list[Step]:
    """Cuts a broker off before most rounds. The other steps keep their numbers."""
    extended, numbers, chance = list[Step](), itertools.count(FIRST_STRANDING), random.Random(f"strandings {seed}")
    for step in steps:
        if (not extended or extended[-1].name == "settle") and chance.random() < 0.75:
            # Clients begin with the first broker.
            extended.append(Step(next(numbers), 0, "strand_broker", (chance.choice((BROKERS[0], *BROKERS)),)))
        extended.append(step)
    return extended


class Program:
    """A running program. Records are collected at once, and other lines wait in `lines`."""

    def __init__(self, name: str, command: list[object], properties: dict[str, object], scratch: Path) -> None:
        self.name, self.log, self.lines = name, scratch / f"{name}.log", queue.SimpleQueue[list[str]]()
        self.records: list[tuple[tuple[int, int], bytes]] = []
        self.error = self.client = ""
        settings = [f"{key}={value}" for key, value in (COMMON | properties | {"client.id": CLIENT_PREFIX + name}).items()]
        with open(self.log, "w") as log:
            self.process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *map(str, command), TOPIC, *settings], stdin=subprocess.PIPE,
                                            stdout=subprocess.PIPE, stderr=log, text=True, bufsize=1, cwd=scratch)
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        for line in self.process.stdout:
            match line.split():
                case ["record", _, index, offset, _, _, value]:
                    self.records.append(((int(index), int(offset)), bytes.fromhex(value[1:])))
                case ["error", *_]:
                    self.error = line.strip()
                    print(time.strftime("%T", time.gmtime()), self.name, self.error, flush=True)
                case ["client", client]:
                    self.client = client
                case ["acked" | "committed" | "aborted" | "done", *_] as words:
                    self.lines.put(words)

    def send(self, *words: object) -> None:
        print(*words, file=self.process.stdin, flush=True)

    def places(self) -> set[tuple[int, int]]:
        return {place for place, _ in list(self.records)}

    def __str__(self) -> str:
        return f"{self.name} ({self.error or 'no error'})"


class Writer(Worker):
    """Gives a producer a record for each partition. `written_s`: when each partition's last acknowledged record was sent."""

    pause = 0.7

    def __init__(self, program: Program, owner: Programs, is_checked: bool = True) -> None:
        self.program, self.owner, self.history, self.is_checked = program, owner, owner.history, is_checked
        self.numbers, self.written_s = itertools.count(), dict.fromkeys(INDEXES, 0.0)

    def _note(self, value: str, index: int, transaction: Transaction | None = None) -> None:
        self.history.writes[value.encode()] = Write(self.owner.partitions[index], transaction=transaction)

    def _acknowledge(self, value: str, offset: str) -> None:
        write = self.history.writes[value.encode()]
        self.written_s[write.partition.index] = write.sent_s
        if self.is_checked and int(offset) >= 0:
            write.offset, write.leader_epoch, write.acknowledged_s = int(offset), 0, time.monotonic()

    def step(self) -> None:
        while not self.program.lines.empty():
            self._acknowledge(*self.program.lines.get()[1:])
        for index in INDEXES:
            self._note(value := f"{self.program.name}/{next(self.numbers)}", index)
            self.program.send(value, index)


class Transactor(Writer):
    """Each step runs one transaction. `committed_s`: when the last committed one began."""

    pause, committed_s = 0.2, 0.0

    def step(self) -> None:
        chance, began = self.owner.chance, time.monotonic()
        transaction, indexes = Transaction(f"{self.program.name}-{next(self.numbers)}"), chance.sample(INDEXES, 2)
        transaction.commit_sent_s = began if (commits := chance.random() < 0.6) else math.inf
        self.history.transactions.append(transaction)
        for index in indexes:
            self._note(f"{transaction.name}/{index}", index, transaction)
        self.program.send(transaction.name, ",".join(map(str, indexes)), "commit" if commits else "abort")
        while (words := self.program.lines.get())[0] != "done":
            if words[0] == "acked":
                self._acknowledge(*words[1:])
            elif words[0] == "committed":
                transaction.acknowledged, self.committed_s = True, began
            else:
                transaction.commit_sent_s = math.inf


class Programs:
    """WEIR_PEER names another build of the client's example `peer`."""

    def __init__(self, clients: Clients, seed: int, eventually: Callable[..., None]) -> None:
        self.clients, self.cluster, self.eventually = clients, clients.cluster, eventually
        self.history, self.chance = History(), random.Random(f"programs {seed}")
        cluster, scratch = self.cluster, self.cluster.test.scratch
        cluster.create_topic(cluster.spread(len(INDEXES), cluster.layout.replicas[PLAIN]), MIN_ISR, TOPIC)
        self.partitions = {key.index: key for key in wait_until(lambda: current_view(cluster), "the metadata") if key.topic == TOPIC}

        peer = Path(os.environ.get("WEIR_PEER") or brokers.BINARY.parent / "examples/peer")
        check(peer.exists(), f"{peer} is missing: run cargo build --workspace --example peer")
        jars = f"{scratch}:" + ":".join(str(brokers.INTEROP / f"java/clients/{it}.jar") for it in (f"kafka-clients-{KAFKA_4}", "slf4j-api-1.7.36"))
        cluster.test.run("javac", *(f"-J{it}" for it in brokers.QUICK), "-d", scratch, "-cp", jars, Path(__file__).with_name("Program.java"))
        java = [*brokers.QUICK, "-Xmx64m", "-cp", jars, "Program"]
        python = ["env", f"PYTHONPATH={python_package.assemble(scratch / 'python')}", sys.executable, "-m", "weir"]
        is_new = cluster.has_feature("group.version") and self.chance.random() < 0.5
        member = CONSUMER | ({"group.protocol": "consumer"} if is_new else {"session.timeout.ms": 10_000})

        def start(name: str, command: list[object], properties: dict[str, object]) -> Program:
            return Program(name, command, {"bootstrap.servers": cluster.bootstrap} | properties, scratch)

        def consumer(name: str, command: list[object], timeouts: dict[str, int]) -> Program:
            return start(name, command, member | timeouts | {"group.id": CLIENT_PREFIX + name})

        self.oracle = consumer("kafka", ["java", *java, "both"], TIMEOUTS)
        self.consumers = [
            consumer("rust", [peer, "consume"], TIMEOUTS),
            consumer("java", ["java", f"-javaagent:{java_package.assemble()}", *java, "consume"], TIMEOUTS),
            consumer("python", [*python, brokers.ROOT / "tests/client/rdkafka_peer.py", "consume"], {"socket.timeout.ms": 5000})]
        self.oracle_writer = Writer(self.oracle, self, is_checked=False)
        self.writer = Writer(start("writer", [peer, "write"], TIMEOUTS), self)
        transactional = {"transactional.id": "program", "transaction.timeout.ms": 10_000, "delivery.timeout.ms": 10_000, "default.api.timeout.ms": 10_000}
        self.transactor = Transactor(start("transactor", [peer, "transact"], TIMEOUTS | transactional), self)
        self.workers = [it.start() for it in (self.oracle_writer, self.writer, self.transactor)]
        self.expect_progress()
        equal([self.oracle.client, self.consumers[1].client], ["stock", "weir"], "the Java consumers")

    def check_alive(self) -> None:
        for worker in self.workers:
            worker.lives()
        for it in (*self.consumers, *(worker.program for worker in self.workers)):
            check(it.process.poll() is None, f"crash: {it} exited with {it.process.poll()}:\n{it.log.read_text(errors='replace')[-1500:]}")

    def _idle_partitions(self, since_s: float) -> list[int]:
        """Those in which Kafka's consumer has read nothing that its producer has sent since then."""
        self.check_alive()
        read = (self.history.writes[value] for _, value in list(self.oracle.records) if value.startswith(b"kafka/"))
        return sorted(set(INDEXES) - {it.partition.index for it in read if it.sent_s >= since_s})

    def _keep_up(self, since_s: float, when: str) -> None:
        """Whatever Kafka's client has achieved by now, weir's must achieve too."""
        places, written = self.oracle.places(), [index for index, at in self.oracle_writer.written_s.items() if at >= since_s]

        def stalls() -> list[str]:
            self.check_alive()
            found = [f"stalled consumer: {it} lacks {sorted(missing)[:3]}" for it in self.consumers if (missing := places - it.places())]
            return found + [f"stalled producer: {self.writer.program} in partition {it}" for it in written if self.writer.written_s[it] < since_s]
        self.eventually(stalls, when=when)

    def keep_up(self) -> None:
        """For a cluster that still has faults."""
        self._keep_up(time.monotonic() - 2 * Writer.pause, "in which Kafka's client was ahead")

    def expect_progress(self) -> None:
        """For a healthy cluster."""
        since_s = time.monotonic()
        self.eventually(lambda: [f"stalled oracle: {self.oracle} in partition {it}" for it in self._idle_partitions(since_s)])
        self._keep_up(since_s, "without faults")
        self.eventually(lambda: [f"stuck transactional id: {self.transactor.program}"] if self.transactor.committed_s < since_s else [])

    def strand_broker(self, node_id: int) -> bool | str:
        """A step: cuts a broker off from the controllers, and then moves leaders. The broker keeps responding with old metadata."""
        cluster, others = self.cluster, [it for it in BROKERS if it != node_id]
        if not cluster.controllers:
            return False
        for index in INDEXES:
            cluster.reassign(TOPIC, index, [others[index % 2], others[1 - index % 2], node_id])
            cluster.move_leader(TOPIC, index, others[index % 2])
        self.expect_progress()
        cluster.network.cut([node_id], cluster.controllers)
        for index in INDEXES:
            cluster.move_leader(TOPIC, index, others[1 - index % 2])
        since_s = time.monotonic()
        while (idle := self._idle_partitions(since_s)) and time.monotonic() < since_s + ORACLE_S:
            time.sleep(0.4)
        self._keep_up(since_s, f"in which broker {node_id} had old metadata, and Kafka's client was ahead")
        cluster.network.heal()
        cluster.wait_in_sync()
        return "strand_broker, and Kafka's client stalled" if idle else True

    @contextlib.contextmanager
    def _suspended(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for worker in self.workers:
                check(worker.turn.acquire(timeout=WAIT), f"stalled producer: {worker.program} does not finish its step")
                stack.callback(worker.turn.release)
            yield

    def audit(self) -> None:
        audit = Audit(self.clients, self.history, (TOPIC,))

        def unread() -> list[str]:
            records = {it.name: list(it.records) for it in self.consumers}
            log = {(key.index, offset): value for (key, offset), value in audit.log.items()}
            return [f"{line} ({name})" for name, it in records.items() for line in history.check_consumed(it, log)]
        with self._suspended():
            history.expect_none(audit.check_history(self.eventually), "safety of weir's clients")
            self.eventually(lambda: audit.read_logs() or unread())

    def counts(self) -> dict[str, int]:
        return {"programs' records": len(self.oracle.places()), "programs' commits": sum(it.acknowledged for it in self.history.transactions)}
