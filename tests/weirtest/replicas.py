"""Compares the batches in the segment files of a partition's replicas."""

import contextlib
import hashlib

from weirtest import frames, wire


def _segments(directory):
    for segment in sorted(directory.glob("*.log")):
        with contextlib.suppress(FileNotFoundError):
            yield segment.read_bytes()


def stored(directory):
    """[(base offset, last offset, digest)] of a partition's directory. The digest covers the whole batch, with its leader epoch."""
    return [(base, last, hashlib.sha1(data[at:at + size]).hexdigest())
            for data in map(memoryview, _segments(directory)) for at, base, last, size in wire.batches(data)]


def records(directory):
    """[(offset, value)] of a partition's directory, whose batches are not compressed."""
    return [record for data in _segments(directory) for at, _, _, size in wire.batches(data) for record in frames.values_of(data[at:at + size])]


def difference(logs, start=0):
    """How the replicas in {name: stored(...)} differ from offset `start` on, or None."""
    (first, expected), *others = [(name, [batch for batch in log if batch[1] >= start]) for name, log in logs.items()]
    for name, log in others:
        if log != expected:
            at = next((n for n, (a, b) in enumerate(zip(expected, log)) if a != b), min(len(log), len(expected)))
            return f"{first} has {len(expected)} batches and {name} has {len(log)}; batch {at} is {expected[at:at + 1]} and {log[at:at + 1]}"
    return None
