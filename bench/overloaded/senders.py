"""The senders of an overloaded day. Each paces its own link, and closes its connection at a timeout, as Kafka's clients do.

They share one event loop, because hundreds of threads would fall behind their links' pace and time out by themselves."""

import asyncio
import socket
import struct
import time
from collections import Counter
from typing import Any

from overloaded.plan import LOAD_S, Senders
from overloaded.rounds import MIB
from weirtest import batches, frames

# As with the Java producer's send.buffer.bytes, the kernel takes only a small part of a large request.
SEND_BUFFER_BYTES, PACE_S, BACKOFF_S, DEFAULT_TIMEOUT_MS = 64 << 10, 0.1, 0.1, 30_000
MIN_STEP_BYTES = 32 << 10


def request_body(senders: Senders) -> bytes:
    timeout_ms = int(1000 * senders.timeout_s) if senders.states_timeout else DEFAULT_TIMEOUT_MS
    return produce_body(senders.topic, batches.build([bytes(senders.size_bytes)]), timeout_ms)


def produce_body(topic: str, batch: bytes, timeout_ms: int, transactional_id: str | None = None, acks: int = -1) -> bytes:
    topics = [{"name": topic, "partitions": [{"index": 0, "records": batch}]}]
    return encode("Produce", transactional_id=transactional_id, acks=acks, timeout_ms=timeout_ms, topics=topics)


def encode(api: str, **fields: object) -> bytes:
    """A request after its header."""
    _, _, flexible, kind, _ = frames.APIS[api]
    return bytes(frames.encode(fields, kind, flexible))


class Link:
    """One client's connection, which is opened when a request needs it."""

    def __init__(self, address: str, client_id: str) -> None:
        host, port = address.rsplit(":", 1)
        self.address, self.client_id = (host, int(port)), client_id.encode()
        self.connection: socket.socket | None = None

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    async def call(self, api: str, body: bytes, upload_s: float = 0, gate: asyncio.Event | None = None) -> Any:
        """Returns the response. The request's last byte waits for `gate`."""
        await self.send(api, body, upload_s, gate)
        return await self.receive(api)

    async def send(self, api: str, body: bytes, upload_s: float = 0, gate: asyncio.Event | None = None, gated_bytes: int = 1) -> None:
        key, version, flexible, _, _ = frames.APIS[api]
        connection, send = self.connection or await self._connect(), asyncio.get_running_loop().sock_sendall
        header = struct.pack(">hhih", key, version, 0, len(self.client_id)) + self.client_id + bytes(flexible)
        await send(connection, struct.pack(">i", len(header) + len(body)) + header)
        await _upload(connection, memoryview(body)[:-gated_bytes if gate else None], upload_s)
        if gate:
            await gate.wait()
            await send(connection, memoryview(body)[-gated_bytes:])

    async def receive(self, api: str) -> Any:
        _, _, flexible, _, kind = frames.APIS[api]
        assert self.connection
        response = await _read(self.connection, int.from_bytes(await _read(self.connection, 4)))
        return frames.Reader(response[4 + flexible:]).value(kind, flexible)

    async def _connect(self) -> socket.socket:
        self.connection = connection = socket.socket()
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        await asyncio.get_running_loop().sock_connect(connection, self.address)
        return connection


class Sender:
    """`counts` has its acknowledged records, its failed records, and its failed attempts by their cause."""

    def __init__(self, senders: Senders, number: int, address: str, body: bytes) -> None:
        self.senders, self.body = senders, body
        self.link = Link(address, senders.topic if senders.shares_id else f"{senders.topic}-{number}")
        self.phase_s = senders.period_s * senders.spread * (number + 0.5) / senders.clients
        self.counts: Counter[str] = Counter()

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
                self.link.close()
                await asyncio.sleep(BACKOFF_S)
            else:
                self.counts["failed records"] += 1
        self.link.close()

    async def _attempt(self) -> str:
        try:
            async with asyncio.timeout(self.senders.timeout_s):
                response = await self.link.call("Produce", self.body, self.senders.upload_s)
        except TimeoutError:
            return "timeouts"
        except OSError:
            return "disconnections"
        error = response["topics"][0]["partitions"][0]["error"]
        return f"error {error}" if error else "acknowledged"


async def _upload(connection: socket.socket, body: memoryview, upload_s: float) -> None:
    steps = max(1, min(round(upload_s / PACE_S), len(body) // MIN_STEP_BYTES))
    step_s, due = upload_s / steps, time.monotonic()
    for step in range(steps):
        # A link does not catch up after it has been blocked.
        due = max(due + step_s, time.monotonic())
        await asyncio.sleep(due - time.monotonic())
        await asyncio.get_running_loop().sock_sendall(connection, body[len(body) * step // steps:len(body) * (step + 1) // steps])


async def _read(connection: socket.socket, size_bytes: int) -> bytes:
    data = bytearray()
    while len(data) < size_bytes:
        if not (more := await asyncio.get_running_loop().sock_recv(connection, min(MIB, size_bytes - len(data)))):
            raise ConnectionError("closed by the broker")
        data += more
    return bytes(data)


def send_all(senders: list[Sender]) -> None:
    async def run() -> None:
        began = time.monotonic() + 1
        await asyncio.gather(*(it.run(began) for it in senders))
    asyncio.run(run())
