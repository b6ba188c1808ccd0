"""The load of the memory attack with aborted transactions."""

import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

from weirtest import wire
from weirtest.kit import wait_until
from weirtest.session import Session, ask

TOPIC = "aborts"


def abort(bootstrap: str, count: int) -> None:
    """Aborts one small transaction again and again, as an application does that retries a bad record."""
    session = Session(SimpleNamespace(bootstrap=bootstrap), TOPIC)
    for _ in range(count):
        session.write(TOPIC, b"aborted")
        wait_until(lambda: session.end(commit=False) == 0, "the abort")


def repeat_last(directory: Path, count: int) -> None:
    """Appends copies of the last transaction to the log of a stopped broker, which would take hours through requests."""
    segment = max((directory / f"{TOPIC}-0").glob("*.log"))
    stored = segment.read_bytes()
    *_, first, last = wire.batches(stored)
    # The CRC does not cover a batch's base offset.
    record, marker = (stored[at + 8:at + size] for at, _, _, size in (first, last))
    with segment.open("ab") as file:
        file.writelines(struct.pack(">q", n) + record + struct.pack(">q", n + 1) + marker for n in range(last[2] + 1, last[2] + 2 * count, 2))


def read_committed(bootstrap: str, readers: int) -> int:
    """Lets each reader fetch 1 MiB five times, all at once and at different offsets. Returns the aborted transactions in the responses."""
    server = SimpleNamespace(bootstrap=bootstrap)
    wait_until(lambda: ask(server, lambda it: it.offset_for(TOPIC, 0, -1))[0] == 0, "the partition's leader")
    end = ask(server, lambda it: it.offset_for(TOPIC, 0, -1))[1]

    def read(number: int) -> int:
        client = wire.Wire(bootstrap)
        responses = [client.fetch(TOPIC, 0, end * number // readers, committed=True) for _ in range(5)]
        client.close()
        if errors := [error for error, *_ in responses if error]:
            raise RuntimeError(f"fetches failed with {errors}")
        return sum(len(aborted) for *_, aborted, _ in responses)
    with ThreadPoolExecutor(readers) as pool:
        return sum(pool.map(read, range(readers)))
