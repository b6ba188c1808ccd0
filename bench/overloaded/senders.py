"""The senders of an overloaded day. Each paces its own link, and closes its connection at a timeout, as Kafka's clients do."""

import socket
import struct
import time
from collections import Counter

from overloaded.plan import LOAD_S, Senders
from weirtest import batches, frames

# As with the Java producer's send.buffer.bytes, the kernel takes only a small part of a large request.
SEND_BUFFER_BYTES, PACE_S, BACKOFF_S, DEFAULT_TIMEOUT_MS = 64 << 10, 0.1, 0.1, 30_000


def request_body(senders: Senders) -> bytes:
    """A Produce request after its header."""
    topics = [{"name": senders.topic, "partitions": [{"index": 0, "records": batches.build([bytes(senders.size_bytes)])}]}]
    timeout_ms = int(1000 * senders.timeout_s) if senders.states_timeout else DEFAULT_TIMEOUT_MS
    _, _, flexible, kind, _ = frames.APIS["Produce"]
    return bytes(frames.encode({"transactional_id": None, "acks": -1, "timeout_ms": timeout_ms, "topics": topics}, kind, flexible))


class Sender:
    """`counts` has its acknowledged records, its failed records, and its failed attempts by their cause."""

    def __init__(self, senders: Senders, number: int, address: str, body: bytes) -> None:
        self.senders, self.body, self.client = senders, memoryview(body), frames.Client(address, senders.timeout_s)
        self.phase_s = senders.period_s * senders.spread * (number + 0.5) / senders.clients
        name = (senders.topic if senders.shares_id else f"{senders.topic}-{number}").encode()
        key, version, *_ = frames.APIS["Produce"]
        # The client expects the correlation id 0, because it has sent nothing itself.
        header = struct.pack(">hhih", key, version, 0, len(name)) + name
        self.header = struct.pack(">i", len(header) + len(body)) + header
        self.counts: Counter[str] = Counter()

    def run(self, began: float) -> Counter[str]:
        """No attempt begins after LOAD_S. The last record is due a second earlier, so that a short delay does not change the counts."""
        due, end = began + self.phase_s, began + LOAD_S
        while due < end - 1 and time.monotonic() < end:
            time.sleep(max(0, due - time.monotonic()))
            due += self.senders.period_s
            for _ in range(1 + self.senders.retries):
                outcome = self._attempt()
                self.counts[outcome] += 1
                if outcome == "acknowledged" or time.monotonic() >= end:
                    break
                self.client.close()
                time.sleep(BACKOFF_S)
            else:
                self.counts["failed records"] += 1
        self.client.close()
        return self.counts

    def _attempt(self) -> str:
        deadline = time.monotonic() + self.senders.timeout_s
        try:
            self.client.connect()
            self.client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
            self._before(deadline).sendall(self.header)
            steps = max(1, round(self.senders.upload_s / PACE_S))
            step_s, due = self.senders.upload_s / steps, time.monotonic()
            for step in range(steps):
                # A link does not catch up after it has been blocked.
                due = max(due + step_s, time.monotonic())
                time.sleep(max(0, due - time.monotonic()))
                self._before(deadline).sendall(self.body[len(self.body) * step // steps:len(self.body) * (step + 1) // steps])
            self._before(deadline)
            error = self.client.receive("Produce")["topics"][0]["partitions"][0]["error"]
        except (OSError, frames.Unanswered):
            return "timeouts" if time.monotonic() >= deadline else "disconnections"
        return f"error {error}" if error else "acknowledged"

    def _before(self, deadline: float) -> socket.socket:
        if (left_s := deadline - time.monotonic()) <= 0:
            raise TimeoutError
        connection: socket.socket = self.client.socket
        connection.settimeout(left_s)
        return connection
