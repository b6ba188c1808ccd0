"""Loads over SASL_SSL at 64 MiB: memory stays within the budget, and a well-behaved producer and group see no error."""

import contextlib
import socket
import ssl
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from weirtest import measure
from weirtest.batches import MIB, build, produce_prefix, random_values, same
from weirtest.budgeted import Server, create
from weirtest.encrypted import Listeners
from weirtest.frames import Unanswered
from weirtest.kit import check, equal, wait_until

pytestmark = pytest.mark.external

LISTENER = "SECURE"


class Bystanders:
    """librdkafka's producer and group consumer, which run until `stop`."""

    def __init__(self, properties):
        self.errors, self.acknowledged, self.consumed, self.assignments, self.is_stopped = [], 0, 0, 0, False
        properties = {**properties, "error_cb": self.errors.append}
        self.producer = Producer({**properties, "enable.idempotence": True})
        self.consumer = Consumer({**properties, "group.id": "bystanders", "auto.offset.reset": "earliest", "fetch.wait.max.ms": 50,
                                  "auto.commit.interval.ms": 200, "on_commit": lambda error, _: error and error.code() > 0 and self.errors.append(error)})
        self.consumer.subscribe(["small"], on_assign=self._assigned)
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _assigned(self, *_):
        self.assignments += 1

    def _delivered(self, error, _):
        self.errors += [error] if error else []
        self.acknowledged += 1

    def _run(self):
        while not self.is_stopped:
            if len(self.producer) < 10:
                self.producer.produce("small", bytes(20_000), on_delivery=self._delivered)
            self.producer.poll(0)
            for message in self.consumer.consume(1000, 0.05):
                self.errors += [message.error()] if message.error() else []
                self.consumed += 1

    def make_progress(self):
        goal = self.acknowledged + 3
        wait_until(lambda: self.errors or self.consumed >= goal, "the bystanders make progress")
        check(not self.errors and self.assignments == 1, self.errors, f"{self.assignments} assignments")

    def stop(self):
        self.make_progress()
        self.is_stopped = True
        self.thread.join()
        self.consumer.close()


def large_batches(server, listeners, count):
    batch = build(random_values(79 * MIB))
    create(server.wire(), "large", count)
    clients = [listeners.connect(LISTENER) for _ in range(count)]

    def send(partition):
        client = clients[partition]
        client.socket.settimeout(500)
        client.socket.sendall(produce_prefix("large", partition, len(batch)))
        client.socket.sendall(batch)
        return client.receive("Produce")["topics"][0]["partitions"][0]["error"]
    with ThreadPoolExecutor(count) as pool:
        equal(list(pool.map(send, range(count))), [0] * count, "errors of Produce")
    check(same(clients[0].fetch("large", count - 1, 0)[-1], batch), "the fetched batch differs")
    return [client.socket for client in clients]


def stopped_readers(server, listeners, count):
    context, wanted = listeners.context(), {"index": 0, "leader_epoch": -1, "offset": 0, "log_start": -1, "max_bytes": 100 * MIB}
    clients = [listeners.connect(LISTENER, context) for _ in range(count)]
    for client in clients:
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        client.send("Fetch", replica=-1, max_wait_ms=0, min_bytes=1, max_bytes=100 * MIB, isolation=0, session=0, epoch=-1, forgotten=[],
                    rack="", topics=[{"name": "large", "partitions": [wanted]}])
    for client in clients:
        # The broker may have closed it already for the kernel's memory.
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            check(int.from_bytes(client.socket.recv(4)) > 79 * MIB, "the response lacks the batch")
    check(used(server, "tls buffers") <= count * (24 << 10), "stopped readers hold more than a record each")
    return [client.socket for client in clients]


def idle_connections(server, listeners, count):
    context, batch = listeners.context(), build([bytes(20_000)])
    create(server.wire(), "idle")
    clients = [listeners.connect(LISTENER, context) for _ in range(count)]
    for client in clients:
        equal(client.produce("idle", 0, batch)[0], 0, "error of Produce")
    wait_until(lambda: used(server, "tls buffers") == 0, "idle connections hold no buffer")
    return [client.socket for client in clients]


def partial_records(_, listeners, count):
    context = listeners.context()
    sockets = [listeners.connect(LISTENER, context).socket for _ in range(count)]
    for it in sockets:
        socket.socket.sendall(it, b"\x17\3\3" + struct.pack(">H", 16_400) + bytes(8000))
    return sockets


def stalled_handshakes(sent):
    def load(_, listeners, count):
        host, port = listeners.addresses[LISTENER].split(":")
        sockets = []
        for _ in range(count):
            sockets.append(socket.create_connection((host, int(port))))
            sockets[-1].sendall(sent)
        return sockets
    return load


def client_hello(context):
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    return outgoing.read()


def used(server, use):
    return int(server.metrics()[f'weir_memory_use_bytes{{use="{use}"}}'])


def evictions(server):
    """Also counts handshakes that reach their timeout of 30 s."""
    return int(server.metrics()[f'weir_tls_handshakes_total{{listener="{LISTENER}",result="stalled"}}'])


@pytest.mark.parametrize("batches, readers, idle, handshakes", [
    pytest.param(2, 200, 400, 1200, id="each_load_in_turn", marks=pytest.mark.seconds(15)),
    pytest.param(80, 1000, 2000, 0, id="batches_and_connections", marks=[pytest.mark.full, pytest.mark.seconds(150)]),
    pytest.param(0, 0, 0, 5000, id="stalled_handshakes", marks=[pytest.mark.full, pytest.mark.seconds(30)]),
])
@pytest.mark.alone
def test_loads(test, batches, readers, idle, handshakes):
    listeners = Listeners(test.scratch, **{LISTENER: "SASL_SSL"})
    half = b"\x16\3\1\x40\0" + b"\1\0\x7f\0" + bytes(0x4000 - 4) + b"\x16\3\1\x3f\4"
    with Server(test, 64, listeners.properties() | {"message.max.bytes": 100 * MIB}, ports=listeners.ports) as server:
        create(server.wire(), "small")
        bystanders = Bystanders(listeners.librdkafka(LISTENER))
        bystanders.make_progress()
        halfway = stalled_handshakes(half)
        for what, load, count in (
                ("batches of 79 MiB at once", large_batches, batches),
                ("readers that stop reading", stopped_readers, readers),
                ("idle connections", idle_connections, idle),
                ("connections that stall within a record", partial_records, readers),
                ("handshakes that send nothing", stalled_handshakes(b""), handshakes),
                ("handshakes that stall after ClientHello", stalled_handshakes(client_hello(listeners.context())), handshakes),
                ("handshakes that stall halfway through a 32 KiB message", halfway, handshakes)):
            if not count:
                continue
            evicted = evictions(server)
            with measure.Peak(server.pid) as peak:
                sockets = load(server, listeners, count)
                check("small" in listeners.connect(LISTENER).topics(), "a new client is not served")
                bystanders.make_progress()
                if load is halfway:
                    # These do not all fit, and none can be evicted before it has stalled for a second.
                    wait_until(lambda before=evicted: evictions(server) > before, "a stalled handshake is evicted", timeout=25)
            held = sum(used(server, use) for use in ("tls", "tls buffers", "tls handshakes"))
            test.prove(f"{count} {what}: peak RssAnon {peak.peak / MIB:.1f} MiB, {held / MIB:.1f} MiB leased for TLS")
            for it in sockets:
                it.close()
            wait_until(lambda: used(server, "tls") < 200_000 and server.metric("weir_tls_pending_handshakes") == 0, "the connections are gone")
        bystanders.stop()
        wait_until(lambda: used(server, "tls buffers") + used(server, "tls handshakes") == 0, "no transient memory is held at rest")


@pytest.mark.seconds(3)
def test_stalled_records_give_way_when_their_memory_is_full(test):
    listeners = Listeners(test.scratch, **{LISTENER: "SSL"})
    with Server(test, 32, listeners.properties() | {"receive.stall.timeout.ms": 2000}, ports=listeners.ports) as server:
        create(server.wire(), "t")
        client, stalled = listeners.connect(LISTENER), partial_records(server, listeners, 350)
        server.said_soon("held a TLS record", "receive.stall.timeout.ms")
        equal(client.produce("t", 0, build(random_values(MIB // 2, 1000))), (0, 0), "Produce")
        test.prove(f"of {len(stalled)} peers that stall within a record, some are closed, and a producer goes on")


@pytest.mark.seconds(2)
def test_sasl_plaintext_keeps_sendfile(test):
    listeners = Listeners(test.scratch, CLEAR="SASL_PLAINTEXT", SECURE="SASL_SSL")
    with Server(test, 64, listeners.properties() | {"message.max.bytes": 100 * MIB}, ports=listeners.ports) as server:
        batch = build(random_values(8 * MIB))
        create(server.wire(), "t")
        equal(server.wire().produce("t", 0, batch), (0, 0), "Produce")

        def written():
            """The kernel counts sendfile here, but not send."""
            return int(Path(f"/proc/{server.pid}/io").read_text().split()[3])
        for name, share in (("CLEAR", 1), ("SECURE", 0)):
            before = written()
            check(same(listeners.connect(name).fetch("t", 0, 0)[-1], batch), "the fetched batch differs")
            wait_until(lambda before=before, share=share: round((written() - before) / len(batch)) == share, f"sendfile's share on {name}")
        test.prove("the kernel counts the fetched bytes as sendfile on SASL_PLAINTEXT, and not on SASL_SSL")


@pytest.mark.seconds(10)
@pytest.mark.alone
def test_leaked_sessions_keep_out_neither_clients_nor_a_new_certificate(test):
    listeners = Listeners(test.scratch, **{LISTENER: "SSL"})
    renewed, context = listeners.authority.issue("renewed", subject="/CN=broker", days=(-1, 100)), listeners.context()
    with Server(test, 32, listeners.properties() | {"connections.max.idle.ms": 60_000}, ports=listeners.ports) as server:
        leaked, expiry = [], server.metric("weir_tls_certificate_expiry_timestamp_seconds")

        def connects():
            with contextlib.suppress(OSError, Unanswered):
                client = listeners.connect(LISTENER, context)
                client.call("ListGroups")
                leaked.append(client)
                return True
            return False
        while connects() and (len(leaked) % 50 or not server.said("closed the idle connection")):
            pass
        check(used(server, "tls") > 2 * MIB, f"only {len(leaked)} connections were served")
        # Loading this file takes more memory than a few closed connections free.
        listeners.identity.pem.write_text(renewed.pem.read_text() + "\n" * 20_000)
        wait_until(lambda: server.metric("weir_tls_certificate_expiry_timestamp_seconds") != expiry, "the new certificate", 30)
        wait_until(lambda: connects() and server.said("closed the idle connection"), "an idle connection is replaced", 30)
        for _ in range(20):
            wait_until(connects, "a new connection", 30)
        test.prove(f"with the budget full of {len(leaked)} TLS connections, the certificate is renewed and new clients are served")
