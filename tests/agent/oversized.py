"""Batches and requests that are small on the wire, and large once a broker has decoded them."""

import struct
import zlib

from weirtest import batches, frames
from weirtest.frames import _uvarint, _varint
from weirtest.kit import CODECS

MIB = 1 << 20
METADATA, API_VERSIONS = 3, 18


def gzipped(*parts):
    """A part that is a number stands for that many zeros."""
    stream, output = zlib.compressobj(1, wbits=31), []
    for part in parts:
        pieces = (bytes(min(MIB, part - at)) for at in range(0, part, MIB)) if isinstance(part, int) else [part]
        output += map(stream.compress, pieces)
    return b"".join(output) + stream.flush()


def batch(compressed, count=1, codec="gzip"):
    now_ms = batches.now_ms()
    covered = struct.pack(">hiqqqhii", CODECS.index(codec), count - 1, now_ms, now_ms, -1, -1, -1, count) + compressed
    return struct.pack(">qiibI", 0, len(covered) + 9, -1, 2, frames.crc32c(covered)) + covered


def zeros(value_bytes, count=1, declared_bytes=None):
    """Records with different keys. `declared_bytes` replaces the true size of each."""
    parts = []
    for index in range(count):
        start = b"\0\0" + _varint(index) + _varint(4) + struct.pack(">i", index) + _varint(value_bytes)
        parts += [_varint(declared_bytes or len(start) + value_bytes + 1) + start, value_bytes + 1]
    return batch(gzipped(*parts), count)


def empty_records(count):
    """They have no key, and all claim the first offset."""
    return batch(gzipped(b"\x0c\0\0\0\1\1\0" * count), count)


def empty_headers(count):
    start = b"\0\0\0\0\0" + _varint(count)
    return batch(gzipped(_varint(len(start) + 2 * count) + start, 2 * count))


def many_headers(records, headers, key_bytes):
    """Records with different keys, whose headers have no value."""
    tail = _varint(0) + _varint(headers) + (_varint(key_bytes) + b"k" * key_bytes + _varint(0)) * headers
    bodies = (b"\0\0" + _varint(index) + _varint(4) + struct.pack(">i", index) + tail for index in range(records))
    return batch(gzipped(b"".join(_varint(len(it)) + it for it in bodies)), records)


def large_header(key, value_bytes):
    start = b"\0\0\0\0\0" + _varint(1) + _varint(len(key)) + key + _varint(value_bytes)
    return batch(gzipped(_varint(len(start) + value_bytes) + start, value_bytes))


def snappy_block(declared_bytes, framed):
    block = _uvarint(declared_bytes) + bytes(20)
    return batch(batches.XERIAL + struct.pack(">i", len(block)) + block if framed else block, codec="snappy")


def legacy(value, codec="none"):
    """A message of format 1."""
    covered = struct.pack(">bbqii", 1, CODECS.index(codec), batches.now_ms(), -1, len(value)) + value
    return struct.pack(">qiI", 0, len(covered) + 4, zlib.crc32(covered)) + covered


def legacy_message(declared_bytes):
    """Its inner message has only its size."""
    return legacy(gzipped(struct.pack(">qi", 0, declared_bytes)), "gzip")


def empty_legacy_messages(count):
    return legacy(gzipped(legacy(b"") * count), "gzip")


def header(api, version):
    """Without the tagged fields of a flexible version."""
    return struct.pack(">hhih", api, version, 1, 5) + b"tests"


def tagged_fields(count):
    return _uvarint(count) + b"\x7f\0" * count


def topic_names(count):
    return header(METADATA, 4) + struct.pack(">i", count) + bytes(2 * count + 1)


def tags_in_header(count):
    return header(API_VERSIONS, 3) + tagged_fields(count) + b"\2a\x021\0"


def tags_in_body(count):
    return header(API_VERSIONS, 3) + b"\0\2a\x021" + tagged_fields(count)


def tags_in_each_topic(topics, count):
    return header(METADATA, 9) + b"\0" + _uvarint(topics + 1) + (b"\1" + tagged_fields(count)) * topics + bytes(4)
