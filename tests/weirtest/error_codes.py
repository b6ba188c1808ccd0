"""A proxy in front of one broker, which puts an error code into one response of each client, or edits messages."""

import collections
import contextlib
import socket
import struct
import threading
from collections.abc import Callable

from weirtest import frames, messages
from weirtest.brokers import free_port

# The responses that name the broker, which must name the proxy instead.
ADDRESSED = {3: "Metadata", 10: "FindCoordinator"}
EDITED = "edited"


class ErrorInjector:
    """A client chooses its error with the client id `API.LEVEL.CODE.ANYTHING`. LEVEL is `top`, `topics` or `partitions`, and CODE a
    number. The first response of that API which has such a level gets the code. `injected` has the ids of the clients that got theirs.

    Each client gets its error in `times` responses. The LEVEL `close` closes the connection instead of responding."""

    def __init__(self, target_port, times=1):
        self.times, self.counts = times, collections.Counter()
        self.target, self.port, self.injected, self.lock = ("127.0.0.1", target_port), free_port(), set(), threading.Lock()
        self.address = f"127.0.0.1:{self.port}"
        self.listener = socket.create_server(("127.0.0.1", self.port))

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self.listener.accept()[0],), daemon=True).start()

    def _serve(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(self.target) as server:
            while True:
                request = self._edit_request(_receive(client))
                _send(server, request)
                _send(client, self._edit(request, _receive(server)))

    def _edit_request(self, request):
        return request

    def _take_turn(self, client_id):
        """Whether this response gets the client's error."""
        with self.lock:
            self.injected.add(client_id)
            self.counts[client_id] += 1
            return self.counts[client_id] <= self.times

    def _edit(self, request, response):
        key, version, _, length = struct.unpack_from(">hhih", request)
        client_id = request[10:10 + length].decode()
        api, level, code, _ = client_id.split(".", 3)
        is_wanted = key == messages.definition(f"{api}Request")["apiKey"]
        if is_wanted and level == "close" and self._take_turn(client_id):
            raise ConnectionError("injected")
        is_wanted &= level != "close"
        if not is_wanted and key not in ADDRESSED:
            return response
        _, _, flexible, _, kind = frames.APIS[messages.kafka(api if is_wanted else ADDRESSED[key], version)]
        reader = frames.Reader(response)
        header, body = reader.take(4 + flexible), reader.value(kind, flexible)
        if key in ADDRESSED:
            for node in body.get("brokers") or body.get("coordinators") or [body]:
                node["port"] = self.port
        if is_wanted and (entries := _entries(body, level)) and self._take_turn(client_id):
            for entry in entries:
                # As from a broker, an entry with an error has no results.
                entry |= {name: type(entry[name])() for name in ("records", "responses", "partitions", "topics") if entry.get(name)}
                entry["error_code"] = int(code)
        return header + frames.encode(body, kind, flexible)


class Editor(ErrorInjector):
    """A proxy that the broker advertises. `edits` maps the name of a message, such as `ListOffsetsResponse`, to a function that changes its
    body for the client id `edited`. `used` has the names of the messages that were changed."""

    def __init__(self, target_port: int) -> None:
        super().__init__(target_port)
        self.edits: dict[str, Callable[[messages.Message], object]] = {}
        self.used: set[str] = set()

    def _edit_request(self, request: bytes) -> bytes:
        return self._apply(request, request, "Request", 10 + len(EDITED))

    def _edit(self, request: bytes, response: bytes) -> bytes:
        return self._apply(request, response, "Response", 4)

    def _apply(self, request: bytes, frame: bytes, side: str, header_bytes: int) -> bytes:
        key, version, _, length = struct.unpack_from(">hhih", request)
        for name, edit in self.edits.items():
            if request[10:10 + length] == EDITED.encode() and name.endswith(side) and messages.definition(name)["apiKey"] == key:
                _, _, flexible, *kinds = frames.APIS[messages.kafka(name.removesuffix(side), version)]
                reader, kind = frames.Reader(frame), kinds[side == "Response"]
                header, body = reader.take(header_bytes + flexible), reader.value(kind, flexible)
                before = frames.encode(body, kind, flexible)
                edit(body)
                if (after := frames.encode(body, kind, flexible)) != before:
                    self.used.add(name)
                    return header + after
        return frame


def _entries(body, level):
    """The structures of one level. Since a version that batches groups, the top level is that of the group."""
    tops = body.get("groups") or body.get("coordinators") or [body]
    topics = [topic for top in tops for topic in top.get("topics") or top.get("responses") or ()]
    partitions = [partition for topic in topics for partition in topic.get("partitions") or topic.get("partition_responses") or ()]
    return {"top": tops, "topics": topics, "partitions": partitions}[level]


def _receive(source):
    def exactly(size):
        data = source.recv(size, socket.MSG_WAITALL)
        if len(data) < size:
            raise ConnectionError("closed")
        return data
    return exactly(struct.unpack(">i", exactly(4))[0])


def _send(sink, frame):
    sink.sendall(struct.pack(">i", len(frame)) + frame)
