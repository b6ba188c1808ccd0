"""Idempotent, transactional and group load from librdkafka that runs through faults, and the audit of what it was told."""

import contextlib
import itertools
import os
import random
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from weirtest import frames, history
from weirtest.cluster import JVM, KAFKA_3
from weirtest.kit import WAIT, check, wait_until
from weirtest.weir import read_all
from weirtest.wire import Wire

PARTITIONS = 6
# Also for the controllers: with eligible leader replicas, their value becomes the cluster's default and overrides the brokers' files.
MIN_ISR = {"min.insync.replicas": 2}
# Clients must notice a frozen or deposed broker soon, and never give up.
CLIENT = {"socket.timeout.ms": 5000, "socket.connection.setup.timeout.ms": 3000, "reconnect.backoff.max.ms": 300, "retry.backoff.max.ms": 300,
          "topic.metadata.refresh.interval.ms": 1000, "metadata.max.age.ms": 600_000, "enable.sparse.connections": False}
PRODUCER = {**CLIENT, "request.timeout.ms": 3000, "delivery.timeout.ms": 900_000, "linger.ms": 10}
# For a broker that is expected back: it waits for each response, but gives up on a record after two minutes.
PATIENT_PRODUCER = {"linger.ms": 5, "delivery.timeout.ms": 120_000, "retry.backoff.ms": 50, "retry.backoff.max.ms": 200,
                    "reconnect.backoff.max.ms": 500, "socket.timeout.ms": 30_000}


def read_log(cluster, topic, partitions=PARTITIONS, committed=False):
    return {(index, offset): value for index in range(partitions) for offset, value in read_all(cluster, topic, index, committed=committed)}


def ask_coordinator(cluster, group, question):
    """The result of `question` on a connection to the group's coordinator, or None if that cannot be reached."""
    nodes = cluster.reachable()
    with contextlib.suppress(OSError, frames.Unanswered), contextlib.ExitStack() as stack:
        if nodes:
            found = stack.enter_context(contextlib.closing(Wire(random.choice(nodes).bootstrap, 3))).call("FindCoordinator", group=group)
            if found["error"] == 0:
                return question(stack.enter_context(contextlib.closing(Wire(f"{found['host']}:{found['port']}", 3))))
    return None


def stored_commits(cluster, groups, topic):
    """{(group, partition): offset}"""
    def fetch(group):
        response = ask_coordinator(cluster, group, lambda it: it.call(
            "OffsetFetch", group=group, topics=[{"name": topic, "partitions": range(PARTITIONS)}]))
        partitions = response and response["error"] == 0 and response["topics"][0]["partitions"]
        return partitions and not any(it["error"] for it in partitions) and partitions
    return {(group, it["index"]): it["offset"] for group in groups for it in wait_until(lambda group=group: fetch(group), f"the offsets of {group}")}


class Worker:
    """Repeats `step` on a thread. `progress()` returns counters that all grow while the cluster is available."""

    pause = 0.02

    def start(self):
        # Whoever holds `turn` suspends the worker between two steps.
        self.stopping, self.failure, self.turn = threading.Event(), None, threading.Lock()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()
        return self

    def _run(self):
        try:
            while not self.stopping.wait(self.pause):
                with self.turn:
                    self.step()
        except Exception:
            self.failure = traceback.format_exc()
            raise

    def __str__(self):
        frame = sys._current_frames().get(self.thread.ident)
        return f"{type(self).__name__}, now at {self.progress()} in\n" + "".join(traceback.format_stack(frame, 3) if frame else [])

    def lives(self):
        check(not self.failure, f"{type(self).__name__} failed: {self.failure}")

    def stop(self):
        self.stopping.set()
        self.thread.join(2 * WAIT)
        self.lives()
        check(not self.thread.is_alive(), f"{type(self).__name__} does not finish its last step")


def _place(message):
    # librdkafka reports no offset for a retried batch whose success it infers from a later one.
    return message.partition(), message.offset() if (message.offset() or 0) >= 0 else None


class IdempotentProducer(Worker):
    """Sends a record to each partition at every step. `sent` has the place of each value, None until it is acknowledged.

    The partitions are divided among `clients` instances of librdkafka."""

    def __init__(self, server, topic, partitions, pause=None, size=500, config=PATIENT_PRODUCER, clients=1):
        self.server, self.topic, self.size, self.pause = server, topic, size, pause or 0.004 * partitions
        self.sent, self.counts, self.errors = {}, [0] * partitions, []
        self.clients = [Producer({"bootstrap.servers": server.bootstrap, **config, "enable.idempotence": True}) for _ in range(clients)]

    def step(self):
        for partition, client in zip(range(len(self.counts)), itertools.cycle(self.clients)):
            value = (b"%d " % len(self.sent)).ljust(self.size, b"x")
            self.sent[value] = None
            client.produce(self.topic, value, partition=partition, on_delivery=self._delivered)
        for client in self.clients:
            client.poll(0)
        check(not self.errors, self.errors[:3])

    def _delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.sent[message.value()] = _place(message)
            self.counts[message.partition()] += 1

    def progress(self):
        return list(self.counts)

    def stop(self):
        super().stop()
        left = sum(client.flush(WAIT) for client in self.clients)
        check(left == 0 and not self.errors, f"{left} records were not delivered; errors: {self.errors[:3]}")

    def acknowledged(self):
        """{(partition, offset): value}"""
        return {place: value for value, place in dict(self.sent).items() if place and place[1] is not None}

    def grows(self, by=100):
        """Waits for so many more acknowledgements."""
        goal = sum(self.counts) + by
        wait_until(lambda: self.lives() or sum(self.counts) >= goal, f"{by} more acknowledgements")

    def verify(self, earlier=None):
        """After `stop`: the log holds each record once, in order, where it was acknowledged. Returns the log.

        It holds nothing else but `earlier`, the {value: place} of what was written before."""
        log = read_log(self.server, self.topic, len(self.counts))
        history.expect_exactly((earlier or {}) | self.sent, log, "the idempotent producer")
        return log


class TransactionalProducer(Worker):
    """Transaction n writes to every partition and commits the offset n. Every fourth one is aborted."""

    GROUP = "transactional"
    # FindCoordinator, AddPartitionsToTxn, AddOffsetsToTxn and TxnOffsetCommit.
    APIS = (10, 24, 25, 28)
    pause = 0.05

    def __init__(self, cluster, topic):
        self.topic, self.committed, self.commits, self.count, self.aborted = topic, {}, {}, 0, 0
        self.config = {"bootstrap.servers": cluster.bootstrap, **PRODUCER, "transactional.id": "load", "transaction.timeout.ms": 900_000}
        self.producer, self.replaced, self.witness = None, [], cluster.witness
        with contextlib.closing(Consumer({"group.id": self.GROUP, "log_level": 0})) as consumer:
            self.group = consumer.consumer_group_metadata()

    def step(self):
        if self.producer is None:
            self.client_id = f"transactions-{len(self.replaced)}"
            self.producer = Producer({**self.config, "client.id": self.client_id})
            self._retry(self.producer.init_transactions)
        self.count += 1
        places = {}
        self.producer.begin_transaction()
        try:
            for partition in range(PARTITIONS):
                self.producer.produce(self.topic, b"%d/%d" % (self.count, partition), partition=partition,
                                      on_delivery=lambda error, message: error or places.update({message.value(): _place(message)}))
            if not self._send_offsets():
                self.replaced.append(self.producer)
                self.producer = None
                return
            while self.producer.flush(1):
                pass
            if self.count % 4:
                self._retry(self.producer.commit_transaction)
                check(len(places) == PARTITIONS, f"transaction {self.count} was committed with only {places}")
                self.committed |= places
                self.commits[self.GROUP, 0] = self.count
                return
        except KafkaException as e:
            if not e.args[0].txn_requires_abort():
                raise
        # A record that fails during the call holds it until its timeout, and only the next call discards that record.
        self._retry(self.producer.abort_transaction, timeout=5)
        self.aborted += 1

    def _send_offsets(self):
        """False if librdkafka has stalled; the next producer then aborts the transaction.

        librdkafka waits, without a timeout, for a connection to a cached group coordinator even after it has dropped that broker
        for being absent from the metadata (its issues 5456 and 5511). It then sends nothing. If the witness sees that the producer has a
        request pending, or keeps retrying, it is waiting for a broker and is not replaced."""
        offsets = [TopicPartition(self.topic, 0, self.count)]
        call = ThreadPoolExecutor(1).submit(self._retry, self.producer.send_offsets_to_transaction, offsets, self.group)
        while True:
            with contextlib.suppress(TimeoutError):
                call.result(8)
                return True
            if self.witness.is_idle(self.client_id, self.APIS, 3):
                return False

    @staticmethod
    def _retry(call, *arguments, timeout=WAIT):
        while True:
            try:
                return call(*arguments, timeout)
            except KafkaException as e:
                if not e.args[0].retriable():
                    raise

    def progress(self):
        return [len(self.committed)]

    def __str__(self):
        return super().__str__() + self.witness.describe(self.client_id)

    def stop(self):
        super().stop()
        if self.producer is None:
            self._retry(Producer(self.config).init_transactions)


class GroupMember(Worker):
    """Reads a topic and commits what it has read."""

    def __init__(self, cluster, topic, protocol):
        self.group, self.consumed, self.positions, self.commits = f"{protocol}-group", [], {}, {}
        self.topic, self.consumer = topic, Consumer({
            "bootstrap.servers": cluster.bootstrap, **CLIENT, "group.id": self.group, "group.protocol": protocol, "enable.auto.commit": False,
            "auto.offset.reset": "earliest", "check.crcs": True, "fetch.error.backoff.ms": 100, "coordinator.query.interval.ms": 1000,
            **({"debug": contexts, "client.id": self.group} if (contexts := os.environ.get("WEIR_MEMBER_DEBUG")) else {}),
            **({"heartbeat.interval.ms": 500, "session.timeout.ms": 10_000} if protocol == "classic" else {})})
        self.consumer.subscribe([topic])

    def step(self):
        for message in self.consumer.consume(10_000, 0.1):
            if error := message.error():
                check(not error.fatal(), error)
                # librdkafka does not repeat an OffsetFetch that reached a former coordinator, and then never fetches (its issue 5586).
                if error.code() == KafkaError.NOT_COORDINATOR and "Failed to fetch committed offsets" in error.str():
                    self.consumer.unsubscribe()
                    self.consumer.subscribe([self.topic])
            else:
                self.consumed.append(((message.partition(), message.offset()), message.value()))
                self.positions[message.partition()] = message.offset() + 1
        wanted = [TopicPartition(self.topic, index, at) for index, at in self.positions.items() if self.commits.get((self.group, index)) != at]
        # A commit that is queued after a JoinGroup would time out and take the connection down.
        if wanted and self.consumer.assignment():
            with contextlib.suppress(KafkaException):
                done = self.consumer.commit(offsets=wanted, asynchronous=False)
                self.commits |= {(self.group, it.partition): it.offset for it in done if not it.error}

    def progress(self):
        return [self.commits.get((self.group, index), 0) for index in range(PARTITIONS)]


class Committer(Worker):
    """Commits each (group, partition) once. A member's next commit would hide the loss of its previous one."""

    pause = 0.05

    def __init__(self, cluster, topic):
        self.cluster, self.topic, self.commits, self.numbers = cluster, topic, {}, itertools.count()

    def step(self):
        number = next(self.numbers)
        group, partition = f"once-{number // PARTITIONS}", number % PARTITIONS
        if ask_coordinator(self.cluster, group, lambda it: it.commit(group, self.topic, partition, number)) == 0:
            self.commits[group, partition] = number

    def progress(self):
        return [len(self.commits)]


class Load:
    """All of the above, on two topics with three replicas and min.insync.replicas=2. The cluster must have a witness."""

    def __init__(self, cluster):
        self.cluster, config = cluster, {**MIN_ISR, "segment.bytes": 1 << 20}
        self.plain, self.transactional = (cluster.create_topic(cluster.spread(PARTITIONS), config, name) for name in ("plain", "transactional"))
        # A JVM broker that becomes the leader between two requests refuses the first and reports a sequence gap for the second, which
        # librdkafka has queued even if only one may be in flight. It then sends all unacknowledged batches again under a new epoch
        # (its issue 4953). The new leader lacks those two, but other partitions' batches may be stored, so each needs its own client.
        in_flight, clients = (1, PARTITIONS) if any(node.kind == JVM for node in cluster.brokers.values()) else (5, 1)
        self.producer = IdempotentProducer(cluster, self.plain, PARTITIONS, 0.02, 100, PRODUCER | {"max.in.flight": in_flight}, clients).start()
        self.transactions = TransactionalProducer(cluster, self.transactional).start()
        self.committer = Committer(cluster, self.plain).start()
        protocols = ["classic"] if cluster.version == KAFKA_3 else ["classic", "consumer"]
        self.members = [GroupMember(cluster, self.plain, protocol).start() for protocol in protocols]
        self.workers = [self.producer, self.transactions, self.committer, *self.members]
        self.wait_for_progress("at the start")

    def wait_for_progress(self, when):
        """Until every client has had new acknowledgements, on every partition."""
        # Twice, because the first may have been on its way before the call.
        for _ in range(2):
            for worker, before in [(worker, worker.progress()) for worker in self.workers]:
                def progressed(worker=worker, before=before):
                    worker.lives()
                    return all(now > then for now, then in zip(worker.progress(), before, strict=True))
                wait_until(progressed, lambda it=worker, was=before: f"{when}: progress from {was} of {it}")

    def verify(self):
        """Stops the load and audits it. Returns what that proved."""
        for worker in (self.producer, self.transactions, self.committer):
            worker.stop()
        sent, log = self.producer.sent, self.producer.verify()
        ends = dict(sorted((index, offset + 1) for index, offset in log))
        for member in self.members:
            wait_until(lambda it=member: it.lives() or it.progress() == list(ends.values()),
                       lambda it=member: f"{it.group} commits {ends}; it is at {it.progress()}")
            member.stop()
            member.consumer.close()
            history.expect_none(history.check_consumed(member.consumed, log), member.group)

        def is_settled(index):
            with contextlib.closing(self.cluster.wait_leader(self.transactional, index).wire()) as client:
                error, high_watermark, stable, *_ = client.fetch(self.transactional, index, 0, 1, committed=True)
            return error == 0 and stable == high_watermark
        wait_until(lambda: all(map(is_settled, range(PARTITIONS))), "no transaction is left open")
        committed, visible = self.transactions.committed, read_log(self.cluster, self.transactional, committed=True)
        history.expect_exactly(committed, visible, "read_committed")

        commits = self.committer.commits | {key: at for member in self.members for key, at in member.commits.items()}
        for topic, acknowledged in ((self.plain, commits), (self.transactional, self.transactions.commits)):
            # The marker that completes the last transaction's commit is written after EndTxn has been acknowledged.
            def lost(topic=topic, acknowledged=acknowledged):
                return history.check_commits(acknowledged, stored_commits(self.cluster, {group for group, _ in acknowledged}, topic))
            wait_until(lambda: not lost(), lambda: "the committed offsets:\n" + "\n".join(lost()[:10]), pause=0.5)

        self.cluster.wait_in_sync()
        batches = self.cluster.compare_replicas()
        witness = self.cluster.witness
        witness.wait_answered()
        return (f"{len(sent)} records and {len(committed) // PARTITIONS} transactions are where they were acknowledged, once and in order; "
                f"{self.transactions.aborted} aborted ones and {len(self.transactions.replaced)} of replaced producers are invisible; "
                f"{len(commits)} commits are kept; {batches} batches are identical on all replicas; "
                f"{witness.answered} requests got their response, {witness.answered_late} after their client had left")
