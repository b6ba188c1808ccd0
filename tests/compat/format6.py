"""What the data of the releases from 0.6.0 on in data/ holds beyond that of format5.py: the topic ids of committed offsets."""

import struct
from collections.abc import Iterator
from pathlib import Path

from compat import format4
from weirtest import frames, wire

RELEASES = format4.RELEASES[format4.RELEASES.index("6c3b4275"):]
OFFSETS = "__consumer_offsets"
OFFSET_KEY, CONTROL_BATCH = b"\0\1", 0x20
# A value of version 4 ends with its tagged fields: their number, and the tag and size of the topic id.
TOPIC_ID_VERSION, TOPIC_ID_FIELD = b"\0\4", bytes([1, 0, 16])


def records(segment: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The keys and values in a segment that is not compressed."""
    for at, _, _, size in wire.batches(segment):
        reader = frames.Reader(segment[at + 61:at + size])
        while reader.at < len(reader.data) and not segment[at + 22] & CONTROL_BATCH:
            record = frames.Reader(reader.take(reader.varint())[1:])
            _timestamp, _offset = record.varint(), record.varint()
            yield record.take(record.varint()), record.take(max(0, record.varint()))


def topic_ids(data: Path) -> set[tuple[str, str, str | None]]:
    """The group, the topic and the stored topic id of each committed offset in this log directory."""
    found = set()
    for segment in data.glob(f"{OFFSETS}-*/*.log"):
        for key, value in records(segment.read_bytes()):
            if key.startswith(OFFSET_KEY) and value:
                names = frames.Reader(key[len(OFFSET_KEY):])
                field, topic_id = struct.unpack("3s16s", value[-19:])
                has_id = value.startswith(TOPIC_ID_VERSION) and field == TOPIC_ID_FIELD
                found.add((names.value("str", False), names.value("str", False), topic_id.hex() if has_id else None))
    return found
