"""Clients behind a failed link hold neither the memory for batches nor more than the total of the socket buffers."""

import random
import re
import socket
import subprocess
import time
from pathlib import Path

import pytest

from weirtest import batches
from weirtest.budgeted import Server, create
from weirtest.kit import check, equal, wait_until
from weirtest.links import ROUTER, Host, Router
from weirtest.wire import Wire

MIB = 1 << 20
NEVER_STALLED = {"receive.stall.timeout.ms": 3_600_000}


def socket_figures(field, port, *conditions):
    listed = subprocess.check_output(["ss", "-tmn", "sport", "=", f":{port}", *conditions], text=True)
    return [int(it) for it in re.findall(rf"\b{field}(\d+)", listed)]


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_a_complete_batch_does_not_wait_behind_incomplete_ones(test, codec):
    with Server(test, 32, NEVER_STALLED) as server:
        client, batch = server.wire(), batches.build([random.randbytes(900_000)], codec=codec)
        create(client, "t")
        request, (host, port) = batches.produce_prefix("t", 0, len(batch)) + batch, server.bootstrap.split(":")
        stalled = [socket.create_connection((host, int(port))) for _ in range(36)]
        for it in stalled:
            it.sendall(request[:5000])
        wait_until(lambda: server.metric("weir_spool_files") >= 28, "most incomplete batches are spooled")
        equal([client.produce("t", 0, batch) for _ in range(3)], [(0, 0), (0, 1), (0, 2)], "the complete batches")
        for it in stalled:
            it.sendall(request[5000:])
            check(it.recv(4), "a slow producer was disconnected")
        equal(client.produce("t", 0, batch), (0, 39), "the batch after the slow ones")
        equal(server.metric("weir_budget_waited_total"), 0, "the waits for memory")
        test.prove("36 incomplete batches that exceed the budget delay nobody, and are all appended")


@pytest.mark.root
@pytest.mark.external
def test_socket_buffers_under_the_limits_of_a_stock_kernel(test):
    router, total, port = Router(test.scratch), 16 * MIB, 9099
    near, far = Host(router), Host(router)
    listeners = {"listeners": f"PLAINTEXT://0.0.0.0:{port},CONTROLLER://127.0.0.1:{port + 1}", "advertised.listeners": f"PLAINTEXT://{ROUTER}:{port}"}
    with Server(test, 64, {**listeners, **NEVER_STALLED, "socket.buffers.max.bytes": total}, prefix=router.prefix, ports=(port, port + 1)):
        with near.entered():
            create(busy := Wire(f"{ROUTER}:{port}"), "t")
        batch = batches.build([bytes(1_000_000)])
        wait_until(lambda: busy.produce("t", 0, batch)[0] == 0 and max(socket_figures("rb", port)) > MIB, "a receive buffer above rmem_max")
        with far.entered():
            consumers = [Wire(f"{ROUTER}:{port}") for _ in range(1200)]
            for it in consumers:
                it.offset_for("t", 0, -1)
        subprocess.run(["tc", "qdisc", "add", "dev", far.device, "root", "pfifo", "limit", "0"], check=True)
        for it in consumers:
            it.send("Fetch", replica=-1, max_wait_ms=0, min_bytes=1, max_bytes=MIB, isolation=0, session=0, epoch=-1, rack="", forgotten=[],
                    topics=[{"name": "t", "partitions": [{"index": 0, "leader_epoch": -1, "offset": 0, "log_start": -1, "max_bytes": MIB}]}])
        wait_until(lambda: sum(it > 2000 for it in socket_figures("w", port)) == len(consumers), "all responses have begun, and none was reset")
        queued = sum(socket_figures("w", port))
        reader = Wire(f"{ROUTER}:{port}")
        own = ("and", "dport", "=", f":{reader.socket.getsockname()[1]}")
        wait_until(lambda: reader.fetch("t", 0, 0)[0] == 0 and socket_figures("tb", port, *own)[0] >= 128 << 10, "a new consumer gets a buffer")
        queued = max(queued, sum(socket_figures("w", port)))
        check(queued <= total, f"the send queues hold {queued} bytes")
        test.prove(f"a busy socket passes rmem_max, and {len(consumers)} silent consumers hold {queued / MIB:.1f} of {total // MIB} MiB")


def receive_queue_drops():
    names, values = (line.split() for line in Path("/proc/thread-self/net/netstat").read_text().splitlines()[:2])
    return int(values[names.index("TCPRcvQDrop")])


@pytest.mark.root
@pytest.mark.external
@pytest.mark.seconds(15)
def test_producers_that_send_now_and_then_lose_no_packet(test):
    router, port = Router(test.scratch), 9099
    listeners = {"listeners": f"PLAINTEXT://0.0.0.0:{port},CONTROLLER://127.0.0.1:{port + 1}", "advertised.listeners": f"PLAINTEXT://{ROUTER}:{port}"}
    with Server(test, 32, listeners, prefix=router.prefix, ports=(port, port + 1)) as server:
        with Host(router).entered():
            producers = [Wire(f"{ROUTER}:{port}") for _ in range(200)]
        create(producers[0], "t")
        batch = batches.build([bytes(200_000)])
        for pause in (0, 10):
            time.sleep(pause)
            equal({it.produce("t", 0, batch)[0] for it in producers}, {0}, "the errors")
        check(sum(socket_figures("rb", port)) > server.budget, "the buffers have not kept sizes whose sum exceeds the total")
        equal(receive_queue_drops(), 0, "the packets that were dropped at a full receive buffer")
        test.prove("200 producers keep their windows over a pause of 10 s, although all windows together exceed the total")
