"""The senders of an overloaded day. Each paces its own link, and closes its connection at a timeout, as Kafka's clients do.

They share one event loop, because hundreds of threads would fall behind their links' pace and time out by themselves."""

import asyncio
import socket
import struct
import time
from collections import Counter

from overloaded.plan import LOAD_S, Senders
from weirtest import batches, frames

# As with the Java producer's send.buffer.bytes, the kernel takes only a small part of a large request.
SEND_BUFFER_BYTES, PACE_S, BACKOFF_S, DEFAULT_TIMEOUT_MS = 64 << 10, 0.1, 0.1, 30_000
MIN_STEP_BYTES = 32 << 10


def request_body(senders: Senders) -> bytes:
    """A Produce request after its header."""
    topics = [{"name": senders.topic, "partitions": [{"index": 0, "records": batches.build([bytes(senders.size_bytes)])}]}]
    timeout_ms = int(1000 * senders.timeout_s) if senders.states_timeout else DEFAULT_TIMEOUT_MS
    _, _, flexible, kind, _ = frames.APIS["Produce"]
    return bytes(frames.encode({"transactional_id": None, "acks": -1, "timeout_ms": timeout_ms, "topics": topics}, kind, flexible))


class Sender:
    """`counts` has its acknowledged records, its failed records, and its failed attempts by their cause."""

    def __init__(self, senders: Senders, number: int, address: str, body: bytes) -> None:
        host, port = address.rsplit(":", 1)
        self.senders, self.body, self.address = senders, memoryview(body), (host, int(port))
        self.phase_s = senders.period_s * senders.spread * (number + 0.5) / senders.clients
        name = (senders.topic if senders.shares_id else f"{senders.topic}-{number}").encode()
        key, version, *_ = frames.APIS["Produce"]
        header = struct.pack(">hhih", key, version, 0, len(name)) + name
        self.header = struct.pack(">i", len(header) + len(body)) + header
        self.counts: Counter[str] = Counter()
        self.connection: socket.socket | None = None

    async def run(self, began: float) -> None:
        """No attempt begins after LOAD_S. The last record is due a second earlier, so that a short delay does not change the counts."""
        due, end = began + self.phase_s, began + LOAD_S
        while due < end - 1 and time.monotonic() < end:
            await asyncio.sleep(due - time.monotonic())
            due += self.senders.period_s
            for _ in range(1 + self.senders.retries):
                outcome = await self._attempt()
                self.counts[outcome] += 1
                if outcome == "acknowledged" or time.monotonic() >= end:
                    break
                self._close()
                await asyncio.sleep(BACKOFF_S)
            else:
                self.counts["failed records"] += 1
        self._close()

    def _close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    async def _attempt(self) -> str:
        try:
            async with asyncio.timeout(self.senders.timeout_s):
                connection = self.connection or await self._connect()
                await self._upload(connection)
                response = await _read(connection, int.from_bytes(await _read(connection, 4)))
        except TimeoutError:
            return "timeouts"
        except OSError:
            return "disconnections"
        _, _, flexible, _, kind = frames.APIS["Produce"]
        error = frames.Reader(response[4:]).value(kind, flexible)["topics"][0]["partitions"][0]["error"]
        return f"error {error}" if error else "acknowledged"

    async def _connect(self) -> socket.socket:
        self.connection = connection = socket.socket()
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        await asyncio.get_running_loop().sock_connect(connection, self.address)
        return connection

    async def _upload(self, connection: socket.socket) -> None:
        send, size_bytes = asyncio.get_running_loop().sock_sendall, len(self.body)
        await send(connection, self.header)
        steps = max(1, min(round(self.senders.upload_s / PACE_S), size_bytes // MIN_STEP_BYTES))
        step_s, due = self.senders.upload_s / steps, time.monotonic()
        for step in range(steps):
            # A link does not catch up after it has been blocked.
            due = max(due + step_s, time.monotonic())
            await asyncio.sleep(due - time.monotonic())
            await send(connection, self.body[size_bytes * step // steps:size_bytes * (step + 1) // steps])


async def _read(connection: socket.socket, size_bytes: int) -> bytes:
    data = b""
    while len(data) < size_bytes:
        if not (more := await asyncio.get_running_loop().sock_recv(connection, size_bytes - len(data))):
            raise ConnectionError("closed by the broker")
        data += more
    return data


def send_all(senders: list[Sender]) -> None:
    async def run() -> None:
        began = time.monotonic() + 1
        await asyncio.gather(*(it.run(began) for it in senders))
    asyncio.run(run())
