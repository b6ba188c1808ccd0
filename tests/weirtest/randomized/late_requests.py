"""Proxies in front of the brokers' client listeners, which deliver some requests of the client programs late or twice."""

import collections
import contextlib
import random
import socket
import struct
import threading

from weirtest.brokers import free_port
from weirtest.cluster import Cluster
from weirtest.witness import read_frames

CLIENT_PREFIX = "program-"
PRODUCE, OFFSET_COMMIT, INIT_PRODUCER_ID, ADD_PARTITIONS, ADD_OFFSETS, END_TXN, TXN_OFFSET_COMMIT = 0, 8, 22, 24, 25, 26, 28
PROBABILITIES = {END_TXN: 0.3} | dict.fromkeys((PRODUCE, OFFSET_COMMIT, INIT_PRODUCER_ID, ADD_PARTITIONS, ADD_OFFSETS, TXN_OFFSET_COMMIT), 0.03)
MAX_DELAY_S = 3


class LateRequests:
    """A chosen request is kept, and delivered later on a connection of its own. Half of them also pass at once. For the others,
    the client's connection is closed, so that it repeats the request."""

    def __init__(self, seed: int) -> None:
        self.chance, self.count = random.Random(f"late requests {seed}"), 0
        # An EndTxn waits until its client's next transaction has records.
        self.kept_ends: dict[str, list[tuple[int, bytes]]] = collections.defaultdict(list)

    def install(self, cluster: Cluster) -> None:
        """Call it before the brokers start."""
        for node in cluster.brokers.values():
            listener = socket.create_server(("127.0.0.1", free_port()))
            threading.Thread(target=self._accept, args=(listener, node.ports["PLAINTEXT"]), daemon=True).start()
            advertised = node.properties["advertised.listeners"]
            node.properties["advertised.listeners"] = advertised.replace(node.addresses["PLAINTEXT"], f"127.0.0.1:{listener.getsockname()[1]}")

    def _accept(self, listener: socket.socket, port: int) -> None:
        while True:
            threading.Thread(target=self._serve, args=(listener.accept()[0], port), daemon=True).start()

    def _serve(self, client: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", port)) as broker:
            for end in (client, broker):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=_pass_responses, args=(broker, client), daemon=True)
            responses.start()
            with contextlib.suppress(OSError):
                for frame in read_frames(client):
                    if not self._passes(port, frame):
                        break
                    broker.sendall(frame)
                broker.shutdown(socket.SHUT_RDWR)
            responses.join()

    def _passes(self, port: int, frame: bytes) -> bool:
        api, length = struct.unpack_from(">h6xh", frame, 4)
        client = frame[14:14 + max(length, 0)].decode()
        if not client.startswith(CLIENT_PREFIX):
            return True
        if api == PRODUCE:
            for kept in self.kept_ends.pop(client, ()):
                self._deliver_after(0.1, *kept)
        if self.chance.random() >= PROBABILITIES.get(api, 0):
            return True
        if api == END_TXN:
            self.kept_ends[client].append((port, frame))
        else:
            self._deliver_after(self.chance.uniform(0, MAX_DELAY_S), port, frame)
        return self.chance.random() < 0.5

    def _deliver_after(self, seconds: float, port: int, frame: bytes) -> None:
        def deliver() -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 10) as broker:
                broker.sendall(frame)
                self.count += bool(broker.recv(4))
        timer = threading.Timer(seconds, deliver)
        timer.daemon = True
        timer.start()


def _pass_responses(broker: socket.socket, client: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := broker.recv(1 << 16):
            client.sendall(data)
    with contextlib.suppress(OSError):
        client.shutdown(socket.SHUT_RDWR)
