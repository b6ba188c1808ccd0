"""The agent's option heap, and the senders that it records, in Apache Kafka's brokers."""

import contextlib
import random
import re
import socket
import struct
import threading
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from weirtest import agent, batches, brokers, frames, jvm, plugins, tiered
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, MIB, Cluster
from weirtest.encrypted import Listeners
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.wire import Wire

pytestmark = pytest.mark.jvm
PRODUCE, FETCH = 0, 1
LINK_BYTES_PER_S, STALL_S = 20 * MIB, 7
SMALL = batches.build([bytes(100)])


class Kafka:
    """A broker with tiered storage, the listeners PLAINTEXT and TLS, and the topic `local`."""

    def __init__(self, test, stack, version, properties, **options):
        self.listeners, self.store = Listeners(test.scratch, TLS="SSL"), plugins.Faulty(test.scratch / "store", version)
        properties = {**self.listeners.properties(), **tiered.QUICK, **self.store.properties(), "message.max.bytes": 100 * MIB,
                      "remote.log.metadata.manager.listener.name": "PLAINTEXT", "rlmm.config.remote.log.metadata.topic.min.isr": 1,
                      "log.cleaner.enable": "false", "broker.session.timeout.ms": 120_000, **properties}
        self.threads = stack.enter_context(ThreadPoolExecutor(64))
        self.broker = stack.enter_context(
            brokers.shared(f"kafka-{version}", properties, test.scratch / "broker", ports=self.listeners.ports, **options))
        self.client = Wire(self.broker.bootstrap)
        equal(self.client.create_topic("local", config={"segment.bytes": 200 * MIB, "retention.bytes": 200 * MIB}), 0, "CreateTopics")
        wait_until(lambda: self.client.produce("local", 0, SMALL)[0] == 0, "the topic has a leader")

    def tier(self, topic, batch_bytes, count):
        """Returns the size of a segment of `count` batches, which is only in the store."""
        batch = batches.build([random.randbytes(batch_bytes)])
        tiered.tiered_topic(self.client, topic, segment_bytes=count * len(batch))
        wait_until(lambda: self.client.offset_for(topic, 0, -1)[0] == 0, f"{topic} has a leader")
        tiered.produce_all(self.client, topic, 0, [batch] * count + [SMALL])
        wait_until(lambda: len(list(self.broker.data.glob(f"{topic}-0/*.log"))) == 1, lambda: f"{topic} is offloaded:\n{self.broker.tail()}")
        return count * len(batch)

    def agent(self, command, *options):
        return agent.run(command, self.broker.pid, *options)

    def await_rows(self, **counts):
        """Returns a status that has this number of rows of each kind."""
        def matching():
            status = self.agent("status")
            return all(len(agent.rows(status, kind)) == count for kind, count in counts.items()) and status
        return wait_until(matching, lambda: f"the rows {counts}:\n{self.agent('status')}", pause=0.3)

    def begin_upload(self, name, size_bytes, listener="PLAINTEXT"):
        connection = self.listeners.connect(listener).socket
        connection.sendall(struct.pack(">ihhih", size_bytes, PRODUCE, 7, 0, len(name)) + name.encode())
        return connection

    @contextlib.contextmanager
    def full_pool(self):
        """A slow but steady upload holds more than the whole pool."""
        done = threading.Event()

        def upload():
            with self.begin_upload("slow", 99 * MIB) as connection:
                while not done.wait(0.5):
                    connection.sendall(bytes(MIB // 4))
        sending = self.threads.submit(upload)
        try:
            wait_until(lambda: f"held bytes={99 * MIB} api=PRODUCE client=slow" in self.agent("status"), "the upload holds the pool")
            yield
        finally:
            done.set()
        sending.result()

    def produce(self, listener, size_bytes=5 * MIB):
        """Starts a large request. The future has its offset, once the batch has been read back."""
        def run():
            batch = batches.build([random.randbytes(size_bytes)])
            with contextlib.closing(self.listeners.connect(listener)) as client:
                error, offset = client.produce("local", 0, batch)
                check(error == 0 and batches.same(client.fetch("local", 0, offset, 1)[-1], batch), f"error {error}, or a changed batch")
                return offset
        return self.threads.submit(run)


def send_fetch(client, topics, max_bytes, forgotten=()):
    partitions = [{"index": 0, "leader_epoch": -1, "offset": 0, "log_start": -1, "max_bytes": max_bytes}]
    client.send("Fetch", replica=-1, max_wait_ms=500, min_bytes=1, max_bytes=55 * MIB, isolation=1, session=0, epoch=-1,
                forgotten=list(forgotten), rack="", topics=[{"name": it, "partitions": partitions} for it in topics])


def fetched_sizes(client, topics, max_bytes, forgotten=()):
    send_fetch(client, topics, max_bytes, forgotten)
    partitions = [it["partitions"][0] for it in client.receive("Fetch")["topics"]]
    equal({it["error"] for it in partitions}, {0}, "the errors of Fetch")
    return [len(it["records"] or b"") for it in partitions]


def check_senders(test, kafka, segment_bytes):
    equal(fetched_sizes(kafka.client, ["tiered"], MIB), [MIB], "a read with the default limit")
    check("REMOTE_READ" not in kafka.agent("status"), "a read with the default limit is listed")
    equal(fetched_sizes(kafka.client, ["tiered"], 7 * MIB), [segment_bytes], "a read that fits")
    kafka.store.set_fault("unreadable")
    check(kafka.client.fetch("tiered", 0, 0, 55 * MIB)[0] != 0, "the read has not failed")
    kafka.store.set_fault("")
    with kafka.begin_upload("gone", 79 * MIB, "TLS") as connection:
        connection.sendall(bytes(6 * MIB))
    frames.Client.produce(kafka.client, {**{(f"other{n}", 0): SMALL for n in range(9)}, ("local", 0): batches.build([bytes(13 * MIB)])})
    kafka.client.call("Produce", transactional_id="unknown", acks=-1, timeout_ms=1000 * WAIT,
                      topics=[{"name": "local", "partitions": [{"index": 0, "records": batches.build([bytes(2 * MIB)])}]}])
    with kafka.begin_upload("malformed", 2 * MIB) as connection, contextlib.suppress(ConnectionError):
        # Kafka never releases the buffer of a request that it cannot parse.
        connection.sendall(b"\x7f" * (2 * MIB))
        equal(connection.recv(1), b"", "the response to a malformed request")
    rows = agent.rows(kafka.await_rows(held=0, request=4), "request")
    equal([(int(it["bytes"]) // MIB, it["api"], it["client"], it["topics"].split(",")[0]) for it in rows],
          [(79, "PRODUCE", "gone", ""), (55, "REMOTE_READ", "tests", "tiered"), (13, "PRODUCE", "tests", "local"), (2, "PRODUCE", "malformed", "")],
          "the senders")
    test.prove("abandoned and malformed uploads and failed reads are listed and hold nothing, and the largest topic comes first")


def check_queue(test, kafka, huge_bytes):
    with kafka.full_pool():
        # Each exceeds the pool, so they are not admitted together.
        first = kafka.produce("TLS", 9 * MIB)
        kafka.await_rows(waiting=1)
        second = kafka.produce("PLAINTEXT", 9 * MIB)
        kafka.await_rows(waiting=2)
        equal(kafka.client.produce("local", 0, SMALL)[0], 0, "the error of a small request")
        check(fetched_sizes(kafka.client, ["local"], 1, [{"name": "x" * 30_000, "partitions": []}] * 50)[0], "a large Fetch gets no records")
        equal(fetched_sizes(kafka.client, ["tiered", "huge"], 7 * MIB), [MIB, 0], "a shortened fetch")
        equal(fetched_sizes(kafka.client, ["huge"], MIB), [huge_bytes], "a first batch beyond the limit")
        equal([(it["api"], it["client"]) for it in agent.rows(kafka.agent("status"), "waiting")], [("PRODUCE", "tests")] * 2, "who waits")
    check(first.result() < second.result(), "the second request has overtaken the first")
    test.prove("large requests wait in order, while small requests, a large Fetch and shortened remote reads pass them")


def check_stalled_uploads(test, kafka):
    """Each upload needs the whole pool, so one stalls with its buffer while the other waits."""
    batch, sent_bytes = batches.build([random.randbytes(9 * MIB)]), 40_000
    clients = [kafka.listeners.connect(it) for it in ("TLS", "PLAINTEXT")]
    for number, client in enumerate(clients):
        client.socket.sendall(batches.produce_prefix("local", 0, len(batch)) + batch[:sent_bytes])
        kafka.await_rows(held=1, waiting=number)
    # The stall is part of the load.
    time.sleep(STALL_S)
    equal(kafka.client.produce("local", 0, batches.build([bytes(500_000)]))[0], 0, "the error of a request of the default size")
    for client in clients:
        client.socket.sendall(batch[sent_bytes:])
        equal(client.receive("Produce")["topics"][0]["partitions"][0]["error"], 0, "the error of an upload, whose checksum Kafka verifies")
        client.close()
    kafka.await_rows(held=0)
    test.prove("a stalled upload keeps its connection while another waits, and both resume intact")


def check_searches(test, kafka):
    # A new size resets the peak.
    kafka.agent("attach", "heap=7MiB")
    searches = [kafka.threads.submit(Wire(kafka.broker.bootstrap).offset_for, "huge", 0, 0) for _ in range(6)]
    equal({it.result()[0] for it in searches}, {0}, "the errors of ListOffsets")
    status = kafka.agent("attach", "window=256KiB")
    check(f"heap: {7 * MIB} bytes" in status, f"another option has changed the limit:\n{status}")
    pool = agent.rows(status, "pool")[0]
    equal((int(pool["peak"]) // MIB, int(pool["bytes"])), (6, 0), "the peak in MiB, and the bytes that remain")
    test.prove("searches by timestamp take turns with their large batches, and an attach with other options keeps the limit")


def check_unread_response(test, kafka, huge_bytes):
    kafka.await_rows(held=0)
    with contextlib.closing(Wire(kafka.broker.bootstrap)) as stalled:
        stalled.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        send_fetch(stalled, ["huge"], MIB)
        stalled.socket.recv(1)
        equal(agent.rows(kafka.await_rows(held=1), "held")[0]["bytes"], str(huge_bytes), "the charge of an unsent response")
    test.prove("a remote read is charged until its response is sent")


def check_waking(test, kafka, *command):
    with kafka.full_pool():
        waiting = [kafka.produce(it) for it in ("TLS", "PLAINTEXT")]
        kafka.await_rows(waiting=2)
        kafka.agent(*command)
        for it in waiting:
            it.result()
    test.prove(f"{' '.join(command)} admits all that wait")


@pytest.mark.alone
@pytest.mark.seconds(35)
@pytest.mark.parametrize(("version", "queued_bytes"), [(KAFKA_3, -1), pytest.param(KAFKA_4, 120 * MIB, marks=pytest.mark.full)])
def test_large_buffers_come_from_a_pool(test, version, queued_bytes):
    with contextlib.ExitStack() as stack:
        kafka = Kafka(test, stack, version, {"remote.fetch.max.wait.ms": 1000 * WAIT, "queued.max.request.bytes": queued_bytes},
                      heap="512m", java_options=[*jvm.quick(version), agent.flag("heap=8MiB")])
        segment_bytes, huge_bytes = kafka.tier("tiered", MIB // 4, 16), kafka.tier("huge", 6 * MIB, 1)
        check_senders(test, kafka, segment_bytes)
        check_stalled_uploads(test, kafka)
        check_searches(test, kafka)
        check_queue(test, kafka, huge_bytes)
        check_unread_response(test, kafka, huge_bytes)
        check_waking(test, kafka, "detach")
        if not test.full:
            return
        for options in ("heap=200MiB", "heap=off"):
            kafka.agent("attach", "heap=8MiB,requests=off")
            check_waking(test, kafka, "attach", options)
        kafka.agent("detach")
        with kafka.begin_upload("early", 70 * MIB) as first, kafka.begin_upload("early", 70 * MIB) as second:
            for connection in (first, second):
                connection.sendall(bytes(20 * MIB))
            kafka.agent("attach", "heap=200MiB")
            kafka.await_rows(held=2)
            large = kafka.produce("TLS")
            if queued_bytes > 0:
                kafka.await_rows(held=3)
                check(not large.done(), "a request has exceeded queued.max.request.bytes")
        large.result()
        test.prove("uploads from before the attach are charged, and Kafka's own pool keeps its limit")


def check_unfit_request(test, broker, status, failed_allocations=0):
    with contextlib.closing(Wire(broker.bootstrap)) as client, contextlib.suppress(ConnectionResetError):
        client.socket.sendall(batches.produce_prefix("local", 0, 99 * MIB))
        equal(client.socket.recv(1), b"", "the response to a request that cannot fit")
    wait_until(lambda: re.search(r"cannot hold.* api=PRODUCE client=tests", broker.log.read_text()), "the log names the sender")
    limited = status("limited")[0]
    equal((limited["refusals"], int(limited["failed_allocations"]), status("held")), ("1", failed_allocations, []), "refusals, failures and leases")
    test.prove("a request that the heap cannot hold is closed and named")


def check_slow_fetches(test, broker, status):
    done = threading.Event()

    def upload():
        with socket.create_connection(("127.0.0.1", broker.port), WAIT) as connection:
            connection.sendall(struct.pack(">ihhih", 1_000_000, FETCH, 11, 0, 4) + b"slow")
            while not done.wait(0.1):
                connection.sendall(bytes(2500))
    with ThreadPoolExecutor(120) as threads:
        uploads = [threads.submit(upload) for _ in range(120)]
        try:
            wait_until(lambda: int(status("pool")[0]["waiting"]) > 85, "most Fetch requests wait")
            held_bytes = int(status("pool")[0]["bytes"])
        finally:
            done.set()
    check(not any(it.exception() for it in uploads) and held_bytes < 32 * MIB, f"the pool holds {held_bytes} bytes, or an upload has failed")
    test.prove("slow Fetch requests that exceed the heap together wait for the pool")


def check_default_requests(test, broker, status):
    """The uploads are steady, but they hold the pool until the others have been served or have timed out."""
    batch, done = batches.build([bytes(1_000_000)]), threading.Event()

    def upload(client):
        client.socket.sendall(batches.produce_prefix("local", 0, len(batch)))
        sent_bytes = 0
        while not done.wait(0.1):
            sent_bytes += client.socket.send(batch[sent_bytes:sent_bytes + 2500])
        client.socket.sendall(batch[sent_bytes:])
        return client.receive("Produce")["topics"][0]["partitions"][0]["error"]
    with ThreadPoolExecutor(120) as threads, contextlib.closing(Wire(broker.bootstrap)) as client:
        uploads = [threads.submit(upload, Wire(broker.bootstrap)) for _ in range(120)]
        try:
            wait_until(lambda: int(status("pool")[0]["waiting"]) > 90, "most uploads wait")
            equal(client.produce("local", 0, batches.build([bytes(60_000)]))[0], 0, "the error of a small request")
            check(fetched_sizes(client, ["local"], 1, [{"name": "x" * 30_000, "partitions": []}] * 5)[0], "a Fetch of 150 KB gets no records")
            client.send("Produce", transactional_id=None, acks=1, timeout_ms=1000,
                        topics=[{"name": "local", "partitions": [{"index": 0, "records": batches.build([bytes(70_000)])}]}])
            wait_until(lambda: re.search(r"abandoned.* api=PRODUCE client=tests", broker.log.read_text()), "the log names the sender")
        finally:
            done.set()
        equal({it.result() for it in uploads}, {0}, "the errors of the uploads")
    equal(status("limited")[0]["abandoned_waits"], "1", "the abandoned waits")
    test.prove("requests of the default size that exceed the heap together are all served, and a wait beyond its timeout is reported")


@contextlib.contextmanager
def small_broker(test, version, heap, *options, limit="heap=16MiB"):
    """Yields a broker with the topic `local`, and a function that returns one kind of its status rows."""
    options = ["-XX:TieredStopAtLevel=1", *options, agent.flag(limit)]
    properties = {"log.cleaner.dedupe.buffer.size": 4 * MIB, "socket.listen.backlog.size": 200}
    with brokers.shared(f"kafka-{version}", properties, test.scratch / "broker", heap=heap, java_options=options) as broker:
        client = Wire(broker.bootstrap)
        equal(client.create_topic("local"), 0, "CreateTopics")
        wait_until(lambda: client.produce("local", 0, SMALL)[0] == 0, "the topic has a leader")
        yield broker, lambda kind: agent.rows(agent.run("status", broker.pid), kind)


@pytest.mark.alone
@pytest.mark.seconds(20)
@pytest.mark.parametrize(("version", "option"), [
    (KAFKA_3, "ExitOnOutOfMemoryError"), pytest.param(KAFKA_4, "DisableExplicitGC", marks=pytest.mark.full)])
def test_requests_beyond_a_small_heap(test, version, option):
    with small_broker(test, version, "112m", f"-XX:+{option}") as (broker, status):
        check_default_requests(test, broker, status)
        check_unfit_request(test, broker, status)
        check_slow_fetches(test, broker, status)


@pytest.mark.seconds(30)
def test_auto_delays_only_what_the_heap_could_not_hold(test):
    """Each upload occupies one of the heap's 192 regions, and stops after its first bytes."""
    batch, sent_bytes = batches.build([bytes(600_000)]), 10_000

    def stall(count):
        clients = [Wire(broker.bootstrap) for _ in range(count)]
        for client in clients:
            client.socket.sendall(batches.produce_prefix("local", 0, len(batch)) + batch[:sent_bytes])
        return clients

    def finish(client):
        with contextlib.closing(client):
            client.socket.sendall(batch[sent_bytes:])
            return client.receive("Produce")["topics"][0]["partitions"][0]["error"]
    with small_broker(test, KAFKA_3, "192m", "-XX:+ExitOnOutOfMemoryError", limit="memory=auto") as (broker, status):
        stalled = stall(110)
        wait_until(lambda: int(status("pool")[0]["bytes"]) == 110 * MIB, lambda: f"all uploads have their buffers: {status('pool')}")
        equal(Wire(broker.bootstrap).produce("local", 0, batch)[0], 0, "the error of a fast producer")
        stalled += stall(110)
        wait_until(lambda: int(status("pool")[0]["waiting"]) > 30, "the uploads beyond the heap wait")
        time.sleep(STALL_S)
        with ThreadPoolExecutor(len(stalled)) as threads:
            equal(set(threads.map(finish, stalled)), {0}, "the errors of the uploads")
    test.prove("stalled uploads that fill most of the heap delay no other, and more than the heap holds are all served later")


def test_a_failed_allocation_closes_only_its_connection(test):
    """The free heap exceeds the request, but neither generation can hold it."""
    with small_broker(test, KAFKA_3, "180m", "-XX:-UseG1GC", "-XX:+UseSerialGC", "-Xmn90m") as (broker, status):
        check_unfit_request(test, broker, status, failed_allocations=1)
        equal(Wire(broker.bootstrap).produce("local", 0, batches.build([bytes(500_000)]))[0], 0, "the error of the next request")


@pytest.mark.full
def test_a_fork_with_other_remote_reads_is_refused(test):
    name = "org/apache/kafka/common/record/RemoteLogInputStream.class"
    with zipfile.ZipFile(next(jvm.libs(KAFKA_3).glob("kafka-clients*"))) as jar, zipfile.ZipFile(test.scratch / "fork.jar", "w") as fork:
        fork.writestr(name, jar.read(name).replace(b"nextBatch", b"readBatch"))
    options = ["-XX:-UseG1GC", *agent.QUICK, f"-Xbootclasspath/a:{test.scratch}/fork.jar"]
    with brokers.shared(f"kafka-{KAFKA_3}", {}, test.scratch / "broker", heap="512m", java_options=options) as broker:
        status = agent.run("attach", broker.pid, "heap=8MiB", code=1)
        check("heap: failed, and changes nothing: unrecognized Kafka release" in status and "RemoteLogInputStream" in status, status)
        equal(broker.log.read_text().count("weir-agent: "), 1, "the agent's lines")
        equal(Wire(broker.bootstrap).create_topic("works"), 0, "CreateTopics")
    test.prove("a difference in a class that is not loaded yet gives one line and exit code 1")


@pytest.mark.full
def test_replica_fetchers_have_a_pool_of_their_own(test):
    with Cluster(test, [JVM, JVM], KAFKA_4, properties={"num.replica.fetchers": 4}) as cluster:
        topic = cluster.create_topic([[1, 2]] * 4, {"min.insync.replicas": 2, "max.message.bytes": 16 * MIB})
        cluster.wait_in_sync(topic)
        agent.run("attach", cluster[2].pid, "heap=1MiB")
        batch, stalled = batches.build([random.randbytes(8 * MIB)]), cluster[2].wire()
        stalled.socket.sendall(struct.pack(">i", 8 * MIB))
        for offset in range(3):
            results = frames.Client.produce(cluster[1].wire(), {(topic, n): batch for n in range(4)})
            equal(set(results.values()), {(0, offset)}, "(error, offset)")
        clients, replicas = agent.rows(agent.run("status", cluster[2].pid), "pool")
        equal([int(clients["bytes"]) // MIB, int(replicas["peak"]) // MIB], [8, 8], "MiB of the stalled upload, and the fetchers' peak")
        equal(cluster.compare_replicas(topic), 12, "identical batches")
    test.prove(f"four fetchers take turns ({replicas['waits']} waits) while the clients' pool is full")


@pytest.mark.full
@pytest.mark.alone
def test_fetchers_that_time_out_in_the_queue_catch_up(test):
    fetchers, timeout_s = 8, 8
    properties = {"num.replica.fetchers": fetchers, "request.timeout.ms": 1000 * timeout_s}
    with Cluster(test, [JVM, JVM], KAFKA_3, properties=properties, proxies=True) as cluster:
        topic = cluster.create_topic([[1, 2]] * fetchers, {"max.message.bytes": 16 * MIB})
        cluster.wait_in_sync(topic)
        agent.run("attach", cluster[2].pid, "heap=1MiB")
        # No response is in time until all fetchers wait, with evenly spread deadlines.
        cluster.network.slow_down(2, MIB // 8)
        # A batch far exceeds the socket buffers, which fill during the wait.
        batch, client = batches.build([bytes(12 * MIB)]), cluster[1].wire()
        for partition in range(fetchers):
            equal(client.produce(topic, partition, batch, acks=1)[0], 0, "the error of Produce")
            time.sleep(timeout_s / fetchers)
        cluster.network.slow_down(2, 4 * MIB)

        def copied():
            return sum(it.stat().st_size for it in cluster[2].data.glob(f"{topic}-*/*.log")) // len(batch)
        wait_until(lambda: copied() == fetchers, lambda: f"all batches are replicated, not {copied()}", pause=0.5)
        check("disconnected before the response" in cluster[2].log.read_text(), "no fetcher has timed out")
    test.prove("fetchers make progress although their queue is longer than their timeout")


def run_load(kafka, listener, topic, timeout_s=600):
    """Forty readers of 50 MiB and 16 producers of 79 MiB start together on slow links. Returns their errors."""
    batch, deadline = memoryview(batches.build([bytes(79 * MIB)])), time.monotonic() + timeout_s

    def pace(size_bytes):
        check(time.monotonic() < deadline, "timeout")
        time.sleep(size_bytes / LINK_BYTES_PER_S)

    def read(client):
        total, stream = 0, client.socket.makefile("rb")
        while total < 50 * MIB:
            send_fetch(client, [topic], 55 * MIB)
            header = struct.Struct(f">i8xh{18 + len(topic)}xh")
            size, *errors = header.unpack(stream.read(header.size))
            equal(errors, [0, 0], "the errors of Fetch")
            for left in range(size + 4 - header.size, 0, -MIB):
                equal(len(stream.read(min(left, MIB))), min(left, MIB), "the bytes of a response")
                pace(min(left, MIB))
            total += size

    def write(client):
        client.socket.sendall(batches.produce_prefix("local", 0, len(batch)))
        for at in range(0, len(batch), MIB):
            client.socket.sendall(batch[at:at + MIB])
            pace(MIB)
        equal(client.receive("Produce")["topics"][0]["partitions"][0]["error"], 0, "the error of Produce")

    def run(work, client):
        with contextlib.closing(client):
            client.socket.settimeout(timeout_s)
            work(client)
    clients = [(work, kafka.listeners.connect(listener)) for work in [read] * 40 + [write] * 16]
    runs = [kafka.threads.submit(run, *it) for it in clients]
    return [repr(it.exception()) for it in runs if it.exception()]


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("listener", ["PLAINTEXT", "TLS"])
@pytest.mark.parametrize("version", [KAFKA_3, KAFKA_4])
def test_an_attach_rescues_a_full_heap(test, version, listener):
    properties = {"remote.log.reader.threads": 40, "num.network.threads": 8, "remote.fetch.max.wait.ms": 10_000,
                  "socket.send.buffer.bytes": MIB, "socket.receive.buffer.bytes": MIB}
    with contextlib.ExitStack() as stack:
        # TLS needs the optimizing compiler.
        kafka = Kafka(test, stack, version, properties, heap="1g", java_options=["-XX:TieredStopAtLevel=1"] * (listener != "TLS"))
        kafka.tier("tiered", MIB // 4, 224)
        kafka.tier("huge", 50 * MIB, 1)
        producers = [kafka.listeners.connect(listener) for _ in range(24)]
        for producer in producers:
            producer.socket.sendall(batches.produce_prefix("local", 0, 79 * MIB) + bytes(32 << 10))
        wait_until(lambda: "OutOfMemoryError" in kafka.broker.log.read_text(), "Kafka alone runs out of memory")
        for producer in producers:
            producer.close()
        kafka.agent("attach", "heap=256MiB")
        for _ in range(properties["num.network.threads"]):
            equal(kafka.listeners.connect(listener).produce("local", 0, SMALL)[0], 0, "the error of a small request")
        kafka.await_rows(held=0, waiting=0)
        errors = kafka.broker.log.read_text().count("OutOfMemoryError")
        for topic in ("tiered", "huge"):
            equal(run_load(kafka, listener, topic), [], "the errors of the clients")
            equal(kafka.broker.log.read_text().count("OutOfMemoryError"), errors, "the broker's OutOfMemoryErrors")
            status = kafka.await_rows(held=0, waiting=0)
            test.prove(f"all 56 clients are served with the topic {topic}: {agent.rows(status, 'pool')[0]}, {agent.rows(status, 'limited')[0]}")
