"""Loopback proxies between clients and brokers, which notice a request that gets no response.

A client gives up on a request after a few seconds and retries, which would hide a handler that hangs. The proxy keeps the broker's
side of such a connection open until the response has come."""

import collections
import contextlib
import socket
import struct
import threading
import time

from weirtest.brokers import free_port
from weirtest.kit import WAIT, check, wait_until

JOIN_GROUP, SYNC_GROUP = 11, 14
Request = collections.namedtuple("Request", "node api client sent_at")


class Witness:
    """Clients must not use acks=0."""

    def __init__(self):
        self.connections, self.dropped, self.last_sent = set(), [], {}
        self.answered = self.answered_late = 0

    def proxy(self, node, port):
        """The port of a new proxy in front of a broker's port."""
        listener = socket.create_server(("127.0.0.1", free_port()))

        def accept():
            while True:
                threading.Thread(target=_Connection(self, node, listener.accept()[0]).serve, args=(port,), daemon=True).start()
        threading.Thread(target=accept, daemon=True).start()
        return listener.getsockname()[1]

    def pending(self):
        return [request for connection in list(self.connections) for request in connection.owed()]

    def is_idle(self, client, apis, seconds):
        """Whether a client id has sent none of these APIs for so long, and has no such request pending."""
        return (all(self.last_sent.get((client, api), 0) < time.monotonic() - seconds for api in apis)
                and not any(it.client == client and it.api in apis for it in self.pending()))

    def describe(self, client):
        """The seconds since a client id last sent each API, and its pending requests."""
        ages = {api: round(time.monotonic() - at, 1) for (name, api), at in list(self.last_sent.items()) if name == client}
        return f"seconds since {client} sent each API: {ages}; pending: {[it for it in self.pending() if it.client == client]}"

    def wait_answered(self, age_s=0, timeout=WAIT):
        """Fails unless every request of at least this age gets its response. Only the end of a broker's process excuses it."""
        before = time.monotonic() - age_s

        def unanswered():
            return [it for it in self.pending() if it.sent_at <= before]
        wait_until(lambda: not unanswered(), lambda: f"responses to {unanswered()[:5]}", timeout)
        check(not self.dropped, f"running brokers closed connections instead of responding to {self.dropped[:5]}")


class _Connection:
    def __init__(self, witness, node, client):
        self.witness, self.node, self.process, self.client = witness, node, node.process, client
        self.requests, self.is_abandoned, self.was_served = collections.deque(), False, False

    def owed(self):
        requests = list(self.requests)
        # Apache Kafka never responds to a member's JoinGroup or SyncGroup once the member has repeated it on another connection.
        return [] if self.is_abandoned and self.node.kind == "jvm" and requests and requests[0].api in (JOIN_GROUP, SYNC_GROUP) else requests

    def serve(self, port):
        with contextlib.suppress(OSError), self.client, socket.create_connection(("127.0.0.1", port)) as broker:
            for end in (self.client, broker):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.witness.connections.add(self)
            sender = threading.Thread(target=self._pass_requests, args=(broker,), daemon=True)
            sender.start()
            self._pass_responses(broker)
            # A broker that is starting closes connections before its first response.
            if self.was_served and self.node.process is self.process and not self.node.stopped:
                self.witness.dropped += self.owed()[:1]
            self.witness.connections.discard(self)
            _shut(self.client)
            sender.join()

    def _pass_requests(self, broker):
        with contextlib.suppress(OSError):
            for frame in read_frames(self.client):
                api, length = struct.unpack_from(">h6xh", frame, 4)
                request = Request(repr(self.node), api, frame[14:14 + max(length, 0)].decode(), time.monotonic())
                self.witness.last_sent[request.client, api] = request.sent_at
                self.requests.append(request)
                broker.sendall(frame)
        self.is_abandoned = True
        if not self.requests:
            _shut(broker)

    def _pass_responses(self, broker):
        for frame in read_frames(broker):
            self.requests.popleft()
            self.was_served = True
            self.witness.answered += 1
            self.witness.answered_late += self.is_abandoned
            with contextlib.suppress(OSError):
                self.client.sendall(frame)
            if self.is_abandoned and not self.requests:
                return


def read_frames(source):
    """Each frame with its size, until the connection ends."""
    with contextlib.suppress(OSError), source.makefile("rb") as stream:
        while len(prefix := stream.read(4)) == 4 and len(body := stream.read(size := int.from_bytes(prefix, "big"))) == size:
            yield prefix + body


def _shut(end):
    with contextlib.suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
