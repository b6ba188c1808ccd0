"""Version 1 of `weir-summary`, as 0.3.0 wrote it.

An entry is used only while its fingerprints match the inodes and change times of the log's files, which no archive preserves. `adopt`
computes them for the unpacked files, so that a server sees what it would after an upgrade in place."""

import struct

import google_crc32c

from weirtest.kit import check

FILE, MAGIC = "weir-summary", b"weir-summary 1\n"
MASK = (1 << 64) - 1


def siphash13(words):
    """SipHash-1-3, with a key of zeros, of these integers as big-endian words of 64 bits."""
    state = list(struct.unpack(">4Q", b"somepseudorandomlygeneratedbytes"))

    def rotated(index, bits):
        return (state[index] << bits | state[index] >> 64 - bits) & MASK

    def mix():
        for a, b, bits, swap_bits in ((0, 1, 13, 32), (2, 3, 16, 0), (0, 3, 21, 0), (2, 1, 17, 32)):
            state[a] = (state[a] + state[b]) & MASK
            state[b] = rotated(b, bits) ^ state[a]
            state[a] = rotated(a, swap_bits)

    for word in (*(int.from_bytes(it.to_bytes(8, "big"), "little") for it in words), (8 * len(words) << 56) & MASK):
        state[3] ^= word
        mix()
        state[0] ^= word
    state[2] ^= 0xff
    for _ in range(3):
        mix()
    return state[0] ^ state[1] ^ state[2] ^ state[3]


def fingerprints(log, segments):
    """The fingerprint of the directory `log`, followed by that of all its files."""
    files = [log, log / "partition.metadata", *log.glob("leader-epoch-checkpoint"),
             *(log / f"{segments[-1]:020}.{it}" for it in ("index", "timeindex")), *(log / f"{it:020}.log" for it in segments)]
    words = [word for it in (file.stat() for file in files)
             for word in (it.st_ino, it.st_size, *divmod(it.st_mtime_ns, 10**9), *divmod(it.st_ctime_ns, 10**9))]
    return struct.pack(">QQ", siphash13(words[:12]), siphash13(words))


def entries(data):
    """Yields (the log's name, its base offsets, the entry's body, the slice of the fingerprints) for a log directory."""
    content, position = (data / FILE).read_bytes(), len(MAGIC)
    check(content.startswith(MAGIC), "the summary has another version")
    while position < len(content):
        (size,) = struct.unpack_from(">I", content, position)
        body, at, fields = bytearray(content[position + 8:position + 8 + size]), 8, []
        for _ in ("topic", "segments", "snapshots", "epochs", "producers"):
            (length,) = struct.unpack_from(">H", body, at)
            fields.append(body[at + 2:at + 2 + length])
            at += 2 + length
        name = f"{fields[0].decode()}-{struct.unpack_from('>i', body, at)[0]}"
        yield name, [it for (it,) in struct.iter_unpack(">q", fields[1])], body, slice(at + 20, at + 36)
        position += 8 + size


def unchanged(data):
    """The logs whose entries match their files."""
    return sorted(name for name, segments, body, place in entries(data) if body[place] == fingerprints(data / name, segments))


def adopt(data, logs):
    """Makes the entries of `logs` match their files. Apart from the fingerprints and CRCs, every byte stays the release's."""
    parts = [MAGIC]
    for name, segments, body, place in entries(data):
        if name in logs:
            body[place] = fingerprints(data / name, segments)
        parts += [struct.pack(">II", len(body), google_crc32c.value(bytes(body))), body]
    (data / FILE).write_bytes(b"".join(parts))
