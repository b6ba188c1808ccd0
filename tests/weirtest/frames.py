"""Kafka frames by hand, for what must be known exactly: that an answer has arrived whole, which topic id it named, what
was on the wire. A client has one connection and one request at a time; whatever goes wrong with the connection is
Unanswered, and the request may then have been carried out or not."""

import socket
import struct


class Unanswered(Exception):
    """No answer: refused, closed, reset or late."""


# A type is the name of a primitive, [type] for an array, or a tuple of (field, type) or (field, type, default) for a structure.
# {"nullable": type} is a structure that may be null.
_NUMBERS = {"i8": ">b", "i16": ">h", "u16": ">H", "i32": ">i", "i64": ">q", "f64": ">d"}
TOPICS = lambda *fields: [(("name", "str"), ("partitions", [tuple(fields)]))]

# These tables serve the quick run, which has no Kafka. Other tests get any request from `messages.kafka`.
# api: (key, version, flexible from here on, request, response)
APIS = {
    "Produce": (0, 8, False,
                (("transactional_id", "str"), ("acks", "i16"), ("timeout_ms", "i32"),
                 ("topics", TOPICS(("index", "i32"), ("records", "bytes")))),
                (("topics", TOPICS(("index", "i32"), ("error", "i16"), ("base_offset", "i64"), ("time_ms", "i64"),
                                   ("log_start", "i64"), ("record_errors", [(("at", "i32"), ("message", "str"))]),
                                   ("message", "str"))), ("throttle_ms", "i32"))),
    "Fetch": (1, 11, False,
              (("replica", "i32"), ("max_wait_ms", "i32"), ("min_bytes", "i32"), ("max_bytes", "i32"), ("isolation", "i8"),
               ("session", "i32"), ("epoch", "i32"),
               ("topics", TOPICS(("index", "i32"), ("leader_epoch", "i32"), ("offset", "i64"), ("log_start", "i64"),
                                 ("max_bytes", "i32"))),
               ("forgotten", [(("name", "str"), ("partitions", ["i32"]))]), ("rack", "str")),
              (("throttle_ms", "i32"), ("error", "i16"), ("session", "i32"),
               ("topics", TOPICS(("index", "i32"), ("error", "i16"), ("high_watermark", "i64"), ("stable", "i64"),
                                 ("log_start", "i64"), ("aborted", [(("producer", "i64"), ("first", "i64"))]),
                                 ("replica", "i32"), ("records", "bytes"))))),
    "ListOffsets": (2, 5, False,
                    (("replica", "i32"), ("isolation", "i8"),
                     ("topics", TOPICS(("index", "i32"), ("leader_epoch", "i32"), ("timestamp", "i64")))),
                    (("throttle_ms", "i32"),
                     ("topics", TOPICS(("index", "i32"), ("error", "i16"), ("timestamp", "i64"), ("offset", "i64"),
                                       ("leader_epoch", "i32"))))),
    "Metadata": (3, 12, True,
                 (("topics", [(("id", "uuid"), ("name", "str"))]), ("create", "bool"), ("authorized", "bool")),
                 (("throttle_ms", "i32"), ("brokers", [(("id", "i32"), ("host", "str"), ("port", "i32"), ("rack", "str"))]),
                  ("cluster", "str"), ("controller", "i32"),
                  ("topics", [(("error", "i16"), ("name", "str"), ("id", "uuid"), ("internal", "bool"),
                               ("partitions", [(("error", "i16"), ("index", "i32"), ("leader", "i32"), ("epoch", "i32"),
                                                ("replicas", ["i32"]), ("isr", ["i32"]), ("offline", ["i32"]))]),
                               ("operations", "i32"))]))),
    "OffsetCommit": (8, 6, False,
                     (("group", "str"), ("generation", "i32"), ("member", "str"),
                      ("topics", TOPICS(("index", "i32"), ("offset", "i64"), ("leader_epoch", "i32"), ("metadata", "str")))),
                     (("throttle_ms", "i32"), ("topics", TOPICS(("index", "i32"), ("error", "i16"))))),
    "OffsetFetch": (9, 5, False,
                    (("group", "str"), ("topics", [(("name", "str"), ("partitions", ["i32"]))])),
                    (("throttle_ms", "i32"),
                     ("topics", TOPICS(("index", "i32"), ("offset", "i64"), ("leader_epoch", "i32"), ("metadata", "str"),
                                       ("error", "i16"))), ("error", "i16"))),
    "FindCoordinator": (10, 0, False, (("group", "str"),),
                        (("error", "i16"), ("node", "i32"), ("host", "str"), ("port", "i32"))),
    "JoinGroup": (11, 2, False,
                  (("group", "str"), ("session_ms", "i32"), ("rebalance_ms", "i32"), ("member", "str"), ("type", "str"),
                   ("protocols", [(("name", "str"), ("metadata", "bytes"))])),
                  (("throttle_ms", "i32"), ("error", "i16"), ("generation", "i32"), ("protocol", "str"), ("leader", "str"),
                   ("member", "str"), ("members", [(("member", "str"), ("metadata", "bytes"))]))),
    "Heartbeat": (12, 1, False, (("group", "str"), ("generation", "i32"), ("member", "str")), (("throttle_ms", "i32"), ("error", "i16"))),
    "SyncGroup": (14, 1, False,
                  (("group", "str"), ("generation", "i32"), ("member", "str"), ("assignments", [(("member", "str"), ("assignment", "bytes"))])),
                  (("throttle_ms", "i32"), ("error", "i16"), ("assignment", "bytes"))),
    "DescribeGroups": (15, 0, False, (("groups", ["str"]),),
                       (("groups", [(("error", "i16"), ("group", "str"), ("state", "str"), ("type", "str"), ("protocol", "str"),
                                     ("members", [(("member", "str"), ("client", "str"), ("host", "str"), ("metadata", "bytes"),
                                                   ("assignment", "bytes"))]))]),)),
    "ListGroups": (16, 0, False, (), (("error", "i16"), ("groups", [(("group", "str"), ("type", "str"))]))),
    "CreateTopics": (19, 7, True,
                     (("topics", [(("name", "str"), ("partitions", "i32"), ("replication", "i16"),
                                   ("assignments", [(("index", "i32"), ("brokers", ["i32"]))]),
                                   ("configs", [(("name", "str"), ("value", "str"))]))]),
                      ("timeout_ms", "i32"), ("validate", "bool")),
                     (("throttle_ms", "i32"),
                      ("topics", [(("name", "str"), ("id", "uuid"), ("error", "i16"), ("message", "str"),
                                   ("partitions", "i32"), ("replication", "i16"),
                                   ("configs", [(("name", "str"), ("value", "str"), ("read_only", "bool"), ("source", "i8"),
                                                 ("sensitive", "bool"))]))]))),
    "DeleteTopics": (20, 3, False, (("names", ["str"]), ("timeout_ms", "i32")),
                     (("throttle_ms", "i32"), ("topics", [(("name", "str"), ("error", "i16"))]))),
    "DeleteRecords": (21, 1, False,
                      (("topics", TOPICS(("index", "i32"), ("offset", "i64"))), ("timeout_ms", "i32")),
                      (("throttle_ms", "i32"), ("topics", TOPICS(("index", "i32"), ("low_watermark", "i64"), ("error", "i16"))))),
    "InitProducerId": (22, 1, False, (("transactional_id", "str"), ("timeout_ms", "i32")),
                       (("throttle_ms", "i32"), ("error", "i16"), ("id", "i64"), ("epoch", "i16"))),
    "DescribeConfigs": (32, 1, False,
                        (("resources", [(("type", "i8"), ("name", "str"), ("keys", ["str"]))]), ("synonyms", "bool")),
                        (("throttle_ms", "i32"),
                         ("resources", [(("error", "i16"), ("message", "str"), ("type", "i8"), ("name", "str"),
                                         ("configs", [(("name", "str"), ("value", "str"), ("read_only", "bool"), ("source", "i8"),
                                                       ("sensitive", "bool"),
                                                       ("synonyms", [(("name", "str"), ("value", "str"), ("source", "i8"))]))]))]))),
    "CreatePartitions": (37, 1, False,
                         (("topics", [(("name", "str"), ("count", "i32"), ("assignments", [(("brokers", ["i32"]),)]))]),
                          ("timeout_ms", "i32"), ("validate", "bool")),
                         (("throttle_ms", "i32"), ("topics", [(("name", "str"), ("error", "i16"), ("message", "str"))]))),
    "DeleteGroups": (42, 1, False, (("groups", ["str"]),), (("throttle_ms", "i32"), ("results", [(("group", "str"), ("error", "i16"))]))),
    "IncrementalAlterConfigs": (44, 0, False,
                                (("resources", [(("type", "i8"), ("name", "str"),
                                                 ("configs", [(("name", "str"), ("op", "i8"), ("value", "str"))]))]),
                                 ("validate", "bool")),
                                (("throttle_ms", "i32"),
                                 ("resources", [(("error", "i16"), ("message", "str"), ("type", "i8"), ("name", "str"))]))),
}


def _uvarint(n):
    out = bytearray()
    while n > 0x7F:
        out.append(n & 0x7F | 0x80)
        n >>= 7
    return bytes(out) + bytes([n])


def _length(length, wide, flexible):
    """Length of a string, of bytes or of an array; None is null."""
    if flexible:
        return _uvarint(0 if length is None else length + 1)
    return struct.pack(">i" if wide else ">h", -1 if length is None else length)


def encode(value, kind, flexible):
    if isinstance(kind, dict):
        return b"\xff" if value is None else b"\1" + encode(value, kind["nullable"], flexible)
    if isinstance(kind, tuple):
        if defaults := {field[0]: field[2] for field in kind if len(field) == 3}:
            assert value.keys() <= defaults.keys(), f"{list(value)} are not all among the fields {list(defaults)}"
            value = defaults | value
        return b"".join(encode(value[field[0]], field[1], flexible) for field in kind) + (b"\0" if flexible else b"")
    if isinstance(kind, list):
        count = _length(None if value is None else len(value), True, flexible)
        return count + b"".join(encode(v, kind[0], flexible) for v in value or ())
    if kind in _NUMBERS:
        return struct.pack(_NUMBERS[kind], value)
    if kind == "bool":
        return b"\1" if value else b"\0"
    if kind == "uuid":
        return value
    raw = value.encode() if isinstance(value, str) else value
    return _length(None if raw is None else len(raw), kind == "bytes", flexible) + (raw or b"")


def request(api, correlation_id, /, **fields):
    """Header and body of a request, without the size prefix."""
    key, version, flexible, kind, _ = APIS[api]
    return struct.pack(">hhih", key, version, correlation_id, 5) + b"tests" + (b"\0" if flexible else b"") + encode(fields, kind, flexible)


class Reader:
    def __init__(self, data):
        self.data, self.at = data, 0

    def take(self, n):
        if n < 0 or self.at + n > len(self.data):
            raise ValueError(f"{n} bytes wanted at {self.at} of {len(self.data)}")
        self.at += n
        return self.data[self.at - n:self.at]

    def int(self, form):
        return struct.unpack(form, self.take(struct.calcsize(form)))[0]

    def uvarint(self):
        value = shift = 0
        while True:
            byte = self.take(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7

    def varint(self):
        n = self.uvarint()
        return (n >> 1) ^ -(n & 1)

    def tags(self):
        for _ in range(self.uvarint()):
            self.uvarint()
            self.take(self.uvarint())

    def length(self, wide, flexible):
        n = self.uvarint() - 1 if flexible else self.int(">i" if wide else ">h")
        return None if n < 0 else n

    def value(self, kind, flexible):
        if isinstance(kind, dict):
            return self.value(kind["nullable"], flexible) if self.int(">b") > 0 else None
        if isinstance(kind, tuple):
            out = {name: self.value(k, flexible) for name, k, *_ in kind}
            if flexible:
                self.tags()
            return out
        if isinstance(kind, list):
            n = self.length(True, flexible)
            return None if n is None else [self.value(kind[0], flexible) for _ in range(n)]
        if kind in _NUMBERS:
            return self.int(_NUMBERS[kind])
        if kind == "bool":
            return self.take(1) != b"\0"
        if kind == "uuid":
            return self.take(16)
        n = self.length(kind == "bytes", flexible)
        raw = None if n is None else self.take(n)
        return raw if raw is None or kind == "bytes" else raw.decode()


class Client:
    """One connection, opened when it is needed and given up on any trouble."""

    def __init__(self, address, timeout=120.0):
        host, port = address.rsplit(":", 1)
        self.address, self.timeout, self.socket, self.count = (host, int(port)), timeout, None, 0

    def connect(self):
        """Opens the connection now; OSError when that fails."""
        if self.socket is None:
            self.socket = socket.create_connection(self.address, self.timeout)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def close(self):
        if self.socket:
            self.socket.close()
        self.socket = None

    def call(self, api, **fields):
        """The answer as a dictionary."""
        self.send(api, **fields)
        return self.receive(api)

    def send(self, api, **fields):
        """Sends a request without waiting for its response."""
        self.count += 1
        frame = request(api, self.count, **fields)
        try:
            self.connect()
            self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        except OSError as e:
            self.close()
            raise Unanswered(f"{api}: {e}") from None

    def receive(self, api, later=0):
        """The response to the last request, or to the one after which so many `later` ones were sent."""
        _, _, flexible, _, response = APIS[api]
        try:
            reader = Reader(self._read(struct.unpack(">i", self._read(4))[0]))
        except OSError as e:
            self.close()
            raise Unanswered(f"{api}: {e}") from None
        if reader.int(">i") != self.count - later:
            raise ValueError(f"{api}: the answer to another request")
        if flexible:
            reader.tags()
        answer = reader.value(response, flexible)
        if reader.at != len(reader.data):
            raise ValueError(f"{api}: {len(reader.data) - reader.at} bytes behind the answer")
        return answer

    def _read(self, n):
        data = bytearray()
        while len(data) < n:
            more = self.socket.recv(min(1 << 20, n - len(data)))
            if not more:
                raise OSError("closed by the broker")
            data += more
        return bytes(data)

    # --- what is asked for often --------------------------------------------------------------------------

    def topics(self, names=None):
        """{name: (id, number of partitions)} of the topics that there are."""
        asked = None if names is None else [{"id": bytes(16), "name": name} for name in names]
        answer = self.call("Metadata", topics=asked, create=False, authorized=False)
        return {t["name"]: (t["id"], len(t["partitions"])) for t in answer["topics"] if t["error"] == 0}

    def offsets(self, partitions, timestamp):
        """{(topic, partition): offset}; timestamp -2 for the log starts, -1 for the ends."""
        wanted = {}
        for topic, index in partitions:
            wanted.setdefault(topic, []).append({"index": index, "leader_epoch": -1, "timestamp": timestamp})
        answer = self.call("ListOffsets", replica=-1, isolation=0,
                           topics=[{"name": t, "partitions": p} for t, p in wanted.items()])
        found = {}
        for t in answer["topics"]:
            for p in t["partitions"]:
                if p["error"]:
                    raise Failure(f"ListOffsets of {t['name']}-{p['index']}: error {p['error']}")
                found[t["name"], p["index"]] = p["offset"]
        return found

    def produce(self, batches, acks=-1):
        """{(topic, partition): (error, base offset)} for {(topic, partition): bytes of a batch}."""
        wanted = {}
        for (topic, index), records in batches.items():
            wanted.setdefault(topic, []).append({"index": index, "records": records})
        answer = self.call("Produce", transactional_id=None, acks=acks, timeout_ms=60000,
                           topics=[{"name": t, "partitions": p} for t, p in wanted.items()])
        return {(t["name"], p["index"]): (p["error"], p["base_offset"]) for t in answer["topics"] for p in t["partitions"]}

    def fetched(self, topic, index, offset, max_bytes=1 << 20, max_wait_ms=0, min_bytes=0, committed=False):
        """What a fetch of one partition answers, as a dictionary."""
        answer = self.call("Fetch", replica=-1, max_wait_ms=max_wait_ms, min_bytes=min_bytes, max_bytes=max_bytes,
                           isolation=int(committed), session=0, epoch=-1, forgotten=[], rack="",
                           topics=[{"name": topic, "partitions": [{
                               "index": index, "leader_epoch": -1, "offset": offset, "log_start": -1, "max_bytes": max_bytes}]}])
        return answer["topics"][0]["partitions"][0]

    def fetch(self, topic, index, offset, max_bytes=1 << 20):
        """(error, log start, high watermark, records as bytes)."""
        p = self.fetched(topic, index, offset, max_bytes)
        return p["error"], p["log_start"], p["high_watermark"], p["records"] or b""


class Failure(AssertionError):
    """The broker broke a promise."""


def crc32c(data):
    import google_crc32c
    return google_crc32c.value(bytes(data))


def _varint(n):
    return _uvarint((n << 1) ^ (n >> 63))


def batch(values, timestamp_ms, producer=(-1, -1, -1), base_offset=0, epoch=-1, step_ms=0, codec=0, compress=bytes, key=None):
    """A batch v2. `producer`: id, epoch, first sequence; `epoch`: the leader's; `step_ms`: between the records' timestamps."""
    records, key_field = bytearray(), _varint(-1) if key is None else _varint(len(key)) + key
    for delta, value in enumerate(values):
        value_field = _varint(-1) if value is None else _varint(len(value)) + value
        record = b"\0" + _varint(delta * step_ms) + _varint(delta) + key_field + value_field + _varint(0)
        records += _varint(len(record)) + record
    last = len(values) - 1
    covered = struct.pack(">hiqqqhii", codec, last, timestamp_ms, timestamp_ms + last * step_ms, *producer, len(values)) + compress(bytes(records))
    return struct.pack(">qiibI", base_offset, 4 + 1 + 4 + len(covered), epoch, 2, crc32c(covered)) + covered


def values_of(data):
    """[(offset, value)] of the whole uncompressed batches in what a fetch returned."""
    found, at = [], 0
    while at + 61 <= len(data):
        base, length = struct.unpack(">qi", data[at:at + 12])
        if at + 12 + length > len(data):
            break
        reader = Reader(data[:at + 12 + length])
        reader.at = at + 57
        for _ in range(reader.int(">i")):
            reader.varint()
            reader.take(1)
            reader.varint()
            delta = reader.varint()
            key = reader.varint()
            reader.take(max(0, key))
            value = reader.take(reader.varint())
            for _ in range(reader.varint()):
                reader.take(reader.varint())
                reader.take(max(0, reader.varint()))
            found.append((base + delta, value))
        at += 12 + length
    return found
