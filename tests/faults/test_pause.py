"""A connection is never closed for requests that the broker has not read, so producers with acks=0 lose nothing."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from weirtest import wire
from weirtest.budgeted import each_partition
from weirtest.encrypted import Listeners
from weirtest.kit import equal, wait_until
from weirtest.slow_disk import Volume
from weirtest.weir import Weir

pytestmark = [pytest.mark.slow, pytest.mark.external]

BATCH, BATCHES = wire.batch([bytes(30_000)]), 4
SMALL_TOTAL = {"socket.buffers.max.bytes": "1MiB"}


def send_batches(client):
    for _ in range(BATCHES):
        client.send("Produce", transactional_id=None, acks=0, timeout_ms=60_000, topics=each_partition(["t"], 1, records=BATCH))


def send_and_confirm(client):
    send_batches(client)
    # This response follows the connection's batches.
    return client.offset_for("t", 0, -1)[0]


def check_stored(server, clients, errors):
    equal(set(errors), {0}, "the errors of ListOffsets")
    equal(server.wire().offset_for("t", 0, -1), (0, len(clients) * BATCHES), "the end offset")


@pytest.mark.root
@pytest.mark.alone
@pytest.mark.seconds(10)
@pytest.mark.parametrize("protocol, count, properties", [
    pytest.param("PLAINTEXT", 60, SMALL_TOTAL, id="socket_buffers"),
    pytest.param("SSL", 450, {"receive.stall.timeout.ms": 3000}, id="tls_buffers"),
])
def test_a_frozen_disk_loses_no_records(test, protocol, count, properties):
    listeners = Listeners(test.scratch, CLIENTS=protocol)
    with Volume(test.scratch / "volume") as volume, ThreadPoolExecutor(count) as pool:
        server = Weir(test, data=volume.path / "logs", budget="32MiB", overrides=listeners.properties() | properties, ports=listeners.ports)
        equal(server.wire().create_topic("t"), 0, "CreateTopics")
        clients = [listeners.connect("CLIENTS") for _ in range(count)]
        with volume.frozen():
            errors = pool.map(send_and_confirm, clients)
            # Each limit has acted by then, if it ever does.
            time.sleep(6)
        check_stored(server, clients, errors)
        equal(server.stop(), 0, "the exit code")
    test.prove(f"{count} connections wait for the disk, and all of their batches are stored")


@pytest.mark.seconds(5)
def test_a_long_poll_ends_early_while_requests_behind_it_fill_the_sockets(test):
    server = Weir(test, overrides=SMALL_TOTAL)
    equal([server.wire().create_topic(it) for it in ("t", "quiet")], [0, 0], "CreateTopics")
    clients = [server.wire() for _ in range(100)]
    for it in clients:
        it.send("Fetch", replica=-1, max_wait_ms=600_000, min_bytes=1, max_bytes=1, isolation=0, session=0, epoch=-1, rack="", forgotten=[],
                topics=each_partition(["quiet"], 1, leader_epoch=-1, offset=0, log_start=-1, max_bytes=1))
    with ThreadPoolExecutor(len(clients)) as pool:
        sent = pool.map(send_batches, clients)
        wait_until(lambda: server.wire().offset_for("t", 0, -1)[1] > 0, "a batch behind a fetch is stored")
        equal(server.wire().produce("quiet", 0, wire.batch([b"x"]))[0], 0, "the batch that ends the other fetches")
        list(sent)
    wait_until(lambda: server.wire().offset_for("t", 0, -1)[1] == len(clients) * BATCHES, "all batches are stored")
    test.prove("the batches behind 100 waiting fetches are all stored")


@pytest.mark.alone
@pytest.mark.seconds(6)
def test_a_stopped_broker_does_not_take_its_own_silence_for_idle_connections(test):
    server = Weir(test, overrides={"connections.max.idle.ms": 3000})
    equal(server.wire().create_topic("t"), 0, "CreateTopics")
    clients = [server.wire() for _ in range(200)]
    equal({it.offset_for("t", 0, -1) for it in clients}, {(0, 0)}, "the end offsets")
    with ThreadPoolExecutor(len(clients)) as pool:
        server.process.send_signal(signal.SIGSTOP)
        errors = pool.map(send_and_confirm, clients)
        time.sleep(4)
        server.process.send_signal(signal.SIGCONT)
        check_stored(server, clients, errors)
    test.prove("requests that arrive during a stop beyond connections.max.idle.ms are all stored")
