"""The clients of a day's rounds. They retry as the Java producer does by default, and raise Unserved where it would report an error."""

import asyncio
import contextlib
import hashlib
import random
import struct
import time
import zlib
from collections import Counter
from typing import Any

from overloaded.rounds import MIB, Links, Lookups, Writers
from overloaded.senders import BACKOFF_S, Link, encode, produce_body
from weirtest import batches, frames, wire
from weirtest.cluster import errors_in
from weirtest.kit import CODECS
from weirtest.session import TRANSACTIONAL

# The defaults of request.timeout.ms, delivery.timeout.ms and retry.backoff.max.ms.
REQUEST_TIMEOUT_S, DELIVERY_TIMEOUT_S, MAX_BACKOFF_S = 30, 120, 1
# A timeout that never ends a wait for the frozen follower.
LONG_S = 900
UNKNOWN_PARTITION, CONTROL, BATCH_HEADER_BYTES = 3, 0x20, 61
# Kafka's RetriableExceptions that these requests can get, and CONCURRENT_TRANSACTIONS.
RETRIABLE = {2, UNKNOWN_PARTITION, 5, 6, 7, 13, 14, 15, 16, 19, 20, 51, 56, 78}
# It is far above the ids that the broker gives to transactional producers.
FIRST_PRODUCER_ID = 1_000_000


class Unserved(Exception):
    pass


class Client:
    """`retries` counts the failed attempts by their cause."""

    def __init__(self, address: str, name: str, retries: Counter[str], is_patient: bool = False) -> None:
        self.link, self.name, self.retries = Link(address, name), name, retries
        self.request_timeout_s, self.delivery_timeout_s = (LONG_S, LONG_S) if is_patient else (REQUEST_TIMEOUT_S, DELIVERY_TIMEOUT_S)

    async def ask(self, api: str, **fields: object) -> Any:
        return await self.deliver(api, encode(api, **fields))

    async def deliver(self, api: str, body: bytes, upload_s: float = 0, gate: asyncio.Event | None = None, expected: int = 0) -> Any:
        """Returns a response that has no error but `expected`. The time until `gate` opens does not count."""
        deadline, backoff_s = time.monotonic() + self.delivery_timeout_s, BACKOFF_S
        while True:
            try:
                async with asyncio.timeout(self.request_timeout_s):
                    response = await self.link.call(api, body, upload_s, gate)
                errors = set(errors_in(response)) - {expected}
                if not errors:
                    return response
                if errors - RETRIABLE:
                    raise Unserved(f"{api} got error {min(errors - RETRIABLE)}")
                cause = f"error {min(errors)}"
            except OSError as error:
                cause = "timeouts" if isinstance(error, TimeoutError) else "disconnections"
                self.link.close()
            self.retries[cause] += 1
            if gate and not gate.is_set():
                deadline = time.monotonic() + self.delivery_timeout_s
            if time.monotonic() >= deadline:
                raise Unserved(f"{api} was not served within {self.delivery_timeout_s} s, after {dict(self.retries)}")
            await asyncio.sleep(backoff_s)
            backoff_s = min(2 * backoff_s, MAX_BACKOFF_S)


class Content:
    """The records of a batch. Each value begins with random bytes, and the rest compresses well."""

    def __init__(self, writers: Writers) -> None:
        def sized(data: bytes) -> bytes:
            return bytes(frames._varint(len(data)) + data)

        chance, padding = random.Random(writers.name), bytes(max(0, writers.value_bytes - 4))
        headers = frames._varint(writers.headers) + b"".join(sized(b"header-%d" % it) + sized(b"value") for it in range(writers.headers))
        records = (sized(b"\0\0" + frames._varint(it) + sized(b"%d" % (it % (writers.keys or writers.records)))
                         + sized(chance.randbytes(4) + padding) + headers) for it in range(writers.records))
        self.count, self.codec, self.data = writers.records, CODECS.index(writers.codec), batches.COMPRESS[writers.codec](b"".join(records))


class Producer(Client):
    """Its batches are idempotent, so a retry adds no record to the log."""

    def __init__(self, address: str, writers: Writers, number: int, retries: Counter[str], is_patient: bool = False) -> None:
        super().__init__(address, f"{writers.name}-{number}", retries, is_patient)
        self.writers, self.id, self.epoch, self.sequence = writers, FIRST_PRODUCER_ID + number, 0, 0
        self.transactional_id = self.name if writers.is_transactional else None

    async def begin(self) -> None:
        if self.transactional_id:
            response = await self.ask("InitProducerId", transactional_id=self.transactional_id, timeout_ms=1000 * LONG_S)
            self.id, self.epoch = response["id"], response["epoch"]
            await self.ask("AddPartitionsToTxn", transactional_id=self.transactional_id, id=self.id, epoch=self.epoch,
                           topics=[{"name": self.writers.name, "partitions": [0]}])

    async def send(self, content: Content, gate: asyncio.Event | None = None) -> None:
        attributes = content.codec | (TRANSACTIONAL if self.transactional_id else 0)
        covered = struct.pack(">hiqqqhii", attributes, content.count - 1, wire.TIME, wire.TIME, self.id, self.epoch, self.sequence, content.count)
        covered += content.data
        batch = struct.pack(">qiibI", 0, 9 + len(covered), -1, 2, frames.crc32c(covered)) + covered
        body = produce_body(self.writers.name, batch, 1000 * self.request_timeout_s, self.transactional_id)
        await self.deliver("Produce", body, self.writers.upload_s, gate)
        self.sequence += content.count

    async def commit(self) -> None:
        if self.transactional_id:
            await self.ask("EndTxn", transactional_id=self.transactional_id, id=self.id, epoch=self.epoch, commit=True)
        self.link.close()


async def look_up(client: Client, lookups: Lookups, gate: asyncio.Event) -> str:
    """Returns what the response lists."""
    if lookups.api == "Metadata":
        topics = [{"id": bytes(16), "name": f"missing-{it}"} for it in range(lookups.entries)]
        body = encode("Metadata", topics=topics, create=False, authorized=False)
    else:
        partitions = [{"index": it, "leader_epoch": -1, "timestamp": -1} for it in range(lookups.entries)]
        body = encode("ListOffsets", replica=-1, isolation=0, topics=[{"name": "missing", "partitions": partitions}])
    response = await client.deliver(lookups.api, body, gate=gate, expected=UNKNOWN_PARTITION)
    return f"{len(errors_in(response))} unknown entries"


async def upload_once(link: Link, links: Links, body: bytes, gate: asyncio.Event) -> None:
    """It returns when the broker has handled the request or closed the connection. Only the log shows whether the record is lost."""
    with contextlib.suppress(OSError), contextlib.closing(link):
        await link.send("Produce", body, 0 if links.is_stalled else links.pause_s, gate, len(body) // 3 if links.is_stalled else 1)
        async with asyncio.timeout(DELIVERY_TIMEOUT_S):
            # A broker handles the requests of a connection in order.
            await (link.receive("Produce") if links.acks else link.call("Metadata", encode("Metadata", topics=[], create=False, authorized=False)))


async def end_offset(client: Client, topic: str, committed: bool) -> int:
    topics = [{"name": topic, "partitions": [{"index": 0, "leader_epoch": -1, "timestamp": -1}]}]
    response = await client.ask("ListOffsets", replica=-1, isolation=int(committed), topics=topics)
    return int(response["topics"][0]["partitions"][0]["offset"])


async def _fetch(client: Client, topic: str, offset: int) -> Any:
    """Reads committed records."""
    partition = {"index": 0, "leader_epoch": -1, "offset": offset, "log_start": -1, "max_bytes": 4 * MIB}
    response = await client.ask("Fetch", replica=-1, max_wait_ms=100, min_bytes=1, max_bytes=4 * MIB, isolation=1, session=0, epoch=-1,
                                forgotten=[], rack="", topics=[{"name": topic, "partitions": [partition]}])
    return response["topics"][0]["partitions"][0]


async def read_back(client: Client, topic: str, end: int) -> str:
    """Describes the records before `end`, whatever the order in which their producers were served."""
    found, offset, deadline = [], 0, time.monotonic() + DELIVERY_TIMEOUT_S
    while offset < end:
        fetched = await _fetch(client, topic, offset)
        # A follower learns late that records are committed.
        whole = wire.batches(fetched["records"])
        if fetched["aborted"] or not whole and time.monotonic() > deadline:
            raise Unserved(f"a consumer finds no committed batch at offset {offset} of {end}")
        for at, base, last, size_bytes in whole:
            batch, offset = fetched["records"][at:at + size_bytes], last + 1
            crc, attributes, sequence, count = struct.unpack_from(">Ih30xii", batch, 17)
            if crc != frames.crc32c(batch[21:]):
                raise Unserved(f"the batch at offset {base} has a wrong CRC")
            if count and not attributes & CONTROL and base < end:
                codec = CODECS[attributes & 7]
                found.append((count, sequence, codec, zlib.crc32(batches.DECOMPRESS[codec](batch[BATCH_HEADER_BYTES:]))))
    return f"{sum(it[0] for it in found)} records with the digest {hashlib.sha256(repr(sorted(found)).encode()).hexdigest()[:10]}"
