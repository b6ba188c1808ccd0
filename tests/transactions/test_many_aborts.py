"""Memory and the number of fetches do not depend on how many transactions were aborted."""

import struct

import pytest

from weirtest import wire
from weirtest.budgeted import Server
from weirtest.kit import check, equal, wait_until
from weirtest.measure import MIB
from weirtest.session import PROPERTIES, Session, ask
from weirtest.weir import topic_of

ABORTS, INDEX_ENTRY_BYTES = 1_100_000, 34


@pytest.mark.seconds(30)
def test_a_million_aborts_in_one_segment(test):
    with Server(test, 32, PROPERTIES | {"scrub.bytes.per.second": 256 * MIB}) as server:
        session = Session(server, "a")
        for topic in "many", "next":
            session.write(topic_of(test, server, name=topic, **{"retention.ms": -1}), b"aborted")
        equal(session.end(commit=False), 0, "EndTxn")
        server.kill()
        segment, = server.segments("many")
        stored = segment.read_bytes()
        # The CRC does not cover a batch's base offset.
        record, marker = (stored[at + 8:at + size] for at, _, _, size in wire.batches(stored))
        with segment.open("ab") as file:
            file.writelines(struct.pack(">q", 2 * n) + record + struct.pack(">q", 2 * n + 1) + marker for n in range(1, ABORTS))
        server.start()
        equal(segment.with_suffix(".txnindex").stat().st_size, ABORTS * INDEX_ENTRY_BYTES, "the size of the rebuilt index")
        index = server.segments("next")[0].with_suffix(".txnindex")
        index.unlink()
        wait_until(index.exists, "the scrub reaches the next log")
        check(not server.said("rebuilding the transaction index", "many-0"), "a valid index was rebuilt")
        for offset in 0, ABORTS:
            fetched = ask(server, lambda it, offset=offset: it.fetched("many", 0, offset, MIB, committed=True))
            equal(len(fetched["records"]), MIB, "the bytes of a fetch")
    test.prove("recovery, the scrub and full fetches stay within a budget of 32 MiB")
