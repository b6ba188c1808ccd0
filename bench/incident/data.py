"""The records of the replay, and the check that `weir consume` returns exactly those. Each batch has one record of random bytes."""

import random
import struct
import subprocess
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

import google_crc32c

from incident.deployment import BATCH_BYTES, LOGIN, MIB, Form
from weirtest import batches
from weirtest.brokers import DIE_WITH_PARENT
from weirtest.kit import check

HISTORY_BATCH_BYTES = MIB
# A batch's header and its record's framing take 72 and 74 bytes at these sizes.
HISTORY_VALUE_BYTES, LARGE_VALUE_BYTES = HISTORY_BATCH_BYTES - 72, BATCH_BYTES - 74
# Each value starts at another position of this buffer, so no part of one record can pass for that of another.
NOISE = memoryview(random.Random(0).randbytes(BATCH_BYTES + MIB))
Values = Mapping[tuple[int, int], memoryview]


class History:
    """The tiered topic. Offsets below `end` fill whole segments; one more batch closes the last of them."""

    def __init__(self, form: Form) -> None:
        self.end = form.history_segments * form.segment_bytes // HISTORY_BATCH_BYTES
        self.values = {(partition, offset): NOISE[partition * (self.end + 1) + offset:][:HISTORY_VALUE_BYTES]
                       for partition in range(form.history_partitions) for offset in range(self.end + 1)}
        # Each partition's log, as a fetch must return it.
        self.logs = [b"".join(self._stored(partition, offset) for offset in range(self.end + 1)) for partition in range(form.history_partitions)]

    def _stored(self, partition: int, offset: int) -> bytes:
        batch: bytes = batches.build([bytes(self.values[partition, offset])])
        check(len(batch) == HISTORY_BATCH_BYTES, f"a batch of the history has {len(batch)} bytes")
        return struct.pack(">qii", offset, len(batch) - 12, 0) + batch[16:]

    def batch(self, partition: int, offset: int) -> bytes:
        """As a producer sends it."""
        return bytes(8) + self.logs[partition][offset * HISTORY_BATCH_BYTES + 8:(offset + 1) * HISTORY_BATCH_BYTES]


def large_values(count: int, step: int) -> list[memoryview]:
    return [NOISE[step * count + n:][:LARGE_VALUE_BYTES] for n in range(count)]


def large_batches(values: Iterable[memoryview]) -> list[tuple[bytes, memoryview, bytes]]:
    """Each batch in three parts, so that the values are not copied."""
    header = batches.build([bytes(LARGE_VALUE_BYTES)])[:-LARGE_VALUE_BYTES - 1]
    built = []
    for value in values:
        crc = google_crc32c.Checksum(header[21:])
        for at in range(0, len(value), MIB):
            crc.update(bytes(value[at:at + MIB]))
        crc.update(b"\0")
        built.append((header[:17] + crc.digest() + header[21:], value, b"\0"))
    return built


def verify_consumed(weir: Path, bootstrap: str, topic: str, expected: Values) -> None:
    """`weir consume` must print each of these records once, in the order of its partition, and no other."""
    command = [*DIE_WITH_PARENT, str(weir), "consume", "-b", bootstrap, "-t", topic, "--from-beginning", "--exit", "--timeout-ms", "300000",
               "--property", "print.partition=true", "--property", "print.offset=true", "--property", "key.separator=\n",
               "-X", "security.protocol=SASL_PLAINTEXT", "-X", "sasl.mechanism=PLAIN", "-X", f"sasl.jaas.config={LOGIN}"]
    ends: dict[int, int] = {}
    with tempfile.TemporaryFile() as errors, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors) as consumer:
        output = consumer.stdout
        assert output
        while line := output.readline(100):
            partition, offset = int(line.removeprefix(b"Partition:")), int(output.readline(100).removeprefix(b"Offset:"))
            check((partition, offset) in expected and offset == ends.get(partition, 0), f"unexpected record {offset} of {topic}-{partition}")
            value = expected[partition, offset]
            intact = all(output.read(len(part)) == bytes(part) for part in (value[at:at + MIB] for at in range(0, len(value), MIB)))
            check(intact and output.read(1) == b"\n", f"record {offset} of {topic}-{partition} has other bytes than were produced")
            ends[partition] = offset + 1
        code = consumer.wait()
        errors.seek(0)
        complaints = errors.read().decode(errors="replace")
    check(code == 0 and sum(ends.values()) == len(expected),
          f"weir consume printed {sum(ends.values())} of the {len(expected)} records of {topic} and exited with {code}: {complaints}")
