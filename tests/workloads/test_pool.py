"""All kinds of state at once in the default budget, and the totals of the kernel's socket buffers and file descriptors."""

import json
import select
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from weirtest.batches import MIB, build, now_ms, produce_prefix
from weirtest.budgeted import Server, await_coordinator, check_committed, commit, create, each_partition, partitions_of, produce_to_all, tmpfs
from weirtest.kit import check, equal, wait_until
from weirtest.measure import socket_memory


@pytest.mark.seconds(60)
@pytest.mark.root
def test_everything_at_once_on_defaults(test):
    def connect():
        client = server.wire()
        equal(client.offset_for("t0", 0, -2), (0, 0), "log start")
        return client

    with Server(test, None, {"offsets.topic.num.partitions": 50}, data=tmpfs(test, "4g"), nofile=20_000) as server:
        client, began = server.wire(), now_ms() - 20 * 60_000
        partitions = [p for n in range(50) for p in create(client, f"t{n}", 100, {"segment.ms": 90_000})]
        clients = [connect() for _ in range(2000)]
        await_coordinator(client)
        for n in range(5000):
            commit(clients[n % 2000], f"service-{n:028}", ["t0"], 64, n)
        # Each batch comes from another producer, and every second one rolls a segment.
        sent = [build([b"x"], began + n * 60_000, (*client.new_producer(), 0)) for n in range(20)]
        for offset, batch in enumerate(sent):
            produce_to_all(client, partitions, batch, offset)
        for crash in (False, True):
            if crash:
                client = server.crash()
                clients = [connect() for _ in range(2000)]
                await_coordinator(client)
            equal(sum(1 for _ in server.data.glob("t*/*.log")), 50_000, "segments")
            for offset, batch in enumerate(sent):
                produce_to_all(client, partitions, batch, offset)
            for n in range(5000):
                check_committed(clients[n % 2000], f"service-{n:028}", ["t0"], 64, n)
        test.prove("5,000 partitions, 50,000 segments, 5,000 groups of 64 offsets, 2,000 connections and 100,000 deduplicated "
                   "producer entries, before and after kill -9")


@pytest.mark.parametrize("properties, total, is_sudden", [
    pytest.param({}, 64 * MIB, False, id="socket_buffers_default_total"),
    pytest.param({"socket.buffers.max.bytes": "32MiB"}, 32 * MIB, False, id="socket_buffers_total_of_32_mib"),
    pytest.param({"socket.buffers.max.bytes": "16MiB"}, 16 * MIB, True, id="socket_buffers_burst_beyond_the_margin"),
])
@pytest.mark.seconds(10)
@pytest.mark.external
def test_socket_buffers(test, properties, total, is_sudden):
    """Unless the burst is sudden, it has about 1 Gbit/s, so that the margin also covers a broker that waits for a CPU."""
    batch = build([bytes(1_000_000)])

    def grow_buffers(client):
        for _ in range(6):
            equal(client.produce("t", 0, batch)[0], 0, "Produce")

    with Server(test, 64, properties) as server:
        plan = json.loads(subprocess.check_output([server.command[0], "plan", server.command[2], "--format", "json"]))
        equal(plan["socket_buffer_bytes"], total, "socket_buffer_bytes")
        check(plan["container_bytes"] >= server.budget + total, plan["container_bytes"])
        clients = [server.wire() for _ in range(200)]
        create(clients[0], "t")
        create(clients[0], "quiet")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(grow_buffers, clients))
        # The server reads nothing more from a connection whose fetch is waiting, or whose response is not being read.
        for n, client in enumerate(clients):
            client.send("Fetch", replica=-1, max_wait_ms=120_000, min_bytes=1, max_bytes=50 * MIB, isolation=0, session=0, epoch=-1, rack="",
                        forgotten=[], topics=each_partition([("t", "quiet")[n % 2]], 1, leader_epoch=-1, offset=0, log_start=-1, max_bytes=50 * MIB))
            client.socket.setblocking(False)
        # Beyond the total, the fetches end early, and the requests behind them are appended.
        unsent = dict.fromkeys((client.socket for client in clients), memoryview((produce_prefix("t", 0, len(batch)) + batch) * (3 if is_sudden else 40)))
        while writable := select.select([], [s for s, rest in unsent.items() if rest], [], 1)[1]:
            for s in writable:
                try:
                    unsent[s] = unsent[s][s.send(unsent[s] if is_sudden else unsent[s][:16384]):]
                except BlockingIOError:
                    pass
                except ConnectionError:
                    del unsent[s]
                time.sleep(0 if is_sudden else 0.0001)
            if not is_sudden:
                # To a broker that gets no CPU time, any flood is sudden.
                server.health()
        used = socket_memory(server.bootstrap, "established")
        if is_sudden:
            used = wait_until(lambda: sum(it := socket_memory(server.bootstrap, "established")) <= total and it, "enough queues are read or closed")
        check(len(used) == 200 or is_sudden, f"{len(used)} connections are open")
        figure = f"{len(used)} blocked connections hold {sum(used) / MIB:.1f} of {total // MIB} MiB in the kernel"
        check(0 < sum(used) <= total, figure)
        test.prove(figure)


@pytest.mark.seconds(10)
def test_unread_fetch_responses_leave_descriptors_to_others(test):
    count, batch = 600, build([bytes(30_000)])
    fetch = {"replica": -1, "max_wait_ms": 120_000, "min_bytes": 1, "max_bytes": 50 * MIB, "isolation": 0, "session": 0, "epoch": -1, "rack": "",
             "forgotten": [], "topics": each_partition(["t"], count, leader_epoch=-1, offset=0, log_start=-1, max_bytes=MIB)}
    with Server(test, 64, prefix=["prlimit", "--nofile=1024:1024"]) as server:
        client = server.wire()
        partitions = create(client, "t", count)
        produce_to_all(client, partitions, batch, 0)
        stalled = [server.wire() for _ in range(20)]
        for reader in stalled:
            reader.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            reader.send("Fetch", **fetch)
            wait_until(lambda reader=reader: select.select([reader.socket], [], [], 0)[0], "the response begins")
        produce_to_all(client, partitions, batch, 1)
        first = partitions_of(server.wire().call("Fetch", **{**fetch, "min_bytes": 50 * MIB, "max_wait_ms": 600_000}))
        equal({p["error"] for p in first}, {0}, "errors of a fetch")
        check(first[0]["records"], "a fetch gets no records")
        test.prove("beside 20 unread responses for 600 partitions, 1,024 descriptors suffice to connect, produce and fetch")
