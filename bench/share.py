#!/usr/bin/env python3
"""Measures records delivered and acknowledged per broker CPU-second, for weir and for a warm Apache Kafka in the same run.

In each pass, the members of a new share group drain one topic. As the Java consumer does by default, they fetch 500 records at a time and
accept them with their next fetch. Kafka's JIT compiler time is not counted."""

import argparse
import statistics
import sys
import tempfile
import time
import uuid
from pathlib import Path

from weirtest import brokers, frames, measure, sharing
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection

GATE, GOAL = 1.5, 4.0
TOPIC, PARTITIONS, MEMBERS, BATCH_RECORDS, RECORD_BYTES = "queue", 8, 16, 100, 100


def fill(client: Connection, records: int) -> int:
    """Returns the exact number of records."""
    equal(client.create_topic(TOPIC, PARTITIONS), 0, "CreateTopics")
    wait_until(lambda: all(client.offset_for(TOPIC, index, -1)[0] == 0 for index in range(PARTITIONS)), "the leaders")
    batch = frames.batch([b"x" * RECORD_BYTES] * BATCH_RECORDS, int(time.time() * 1000))
    for number in range(records // BATCH_RECORDS):
        equal(client.produce(TOPIC, number % PARTITIONS, batch)[0], 0, "Produce")
    return records // BATCH_RECORDS * BATCH_RECORDS


def drain(broker: brokers.Broker, client: Connection, records: int) -> None:
    group, topic_id, delivered = uuid.uuid4().hex, client.topics()[TOPIC][0], 0
    sharing.start_at(client, group, TOPIC, dict.fromkeys(range(PARTITIONS), 0))
    held: dict[sharing.Session, sharing.Acknowledgements] = {
        sharing.Session(broker.bootstrap, group, str(number), topic_id, [number % PARTITIONS]): {} for number in range(MEMBERS)}
    while delivered < records or any(held.values()):
        for session, acknowledgements in held.items():
            session.begin_fetch(acknowledgements, max_wait_ms=20, max_bytes=50 << 20)
        for session in list(held):
            response = session.client.finish()
            codes = [it[name] for it in sharing.partitions_of(response) for name in ("error_code", "acknowledge_error_code")]
            check(not any([response["error_code"], *codes]), "ShareFetch failed:", response["error_code"], codes)
            held[session] = sharing.accept_all(response)
            delivered += sum(last - first + 1 for spans in held[session].values() for first, last, _ in spans)
    equal(delivered, records, "delivered records")
    for session in held:
        session.client.close()


def one_round(broker: brokers.Broker, client: Connection, records: int, seconds: float) -> float:
    """Records per CPU-second of the broker."""
    before: float = measure.cpu_seconds(broker.pid) - measure.compiler_seconds(broker.pid)
    passes, end = 0, time.monotonic() + seconds
    while not passes or time.monotonic() < end:
        drain(broker, client, records)
        passes += 1
    after: float = measure.cpu_seconds(broker.pid) - measure.compiler_seconds(broker.pid)
    return passes * records / (after - before)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help=f"fail below {GATE} times Kafka")
    parser.add_argument("--records", type=int, default=1_000_000, help="in the topic")
    parser.add_argument("--warm-up", type=float, default=60, metavar="SECONDS", help="for Kafka")
    parser.add_argument("--seconds", type=float, default=5, help="of each round")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    measure.in_venv()
    rates = {}
    for kind in ("weir", "kafka-4.4.0"):
        with tempfile.TemporaryDirectory(prefix="weir-share-") as directory:
            broker = brokers.Broker(kind, Path(directory), {"log.dirs.format.release": "4.4"})
            try:
                client = Connection(broker.bootstrap)
                records = fill(client, options.records)
                one_round(broker, client, records, 1 if kind == "weir" else options.warm_up)
                rounds = [one_round(broker, client, records, options.seconds) for _ in range(options.rounds)]
            finally:
                broker.kill()
        rates[kind] = statistics.median(rounds)
        print(f"{kind}: {rates[kind]:.0f} records per CPU-second ({min(rounds):.0f} to {max(rounds):.0f})", flush=True)
    ratio = rates["weir"] / rates["kafka-4.4.0"]
    print(f"weir / Kafka: {ratio:.2f} (gate {GATE}: {'met' if ratio >= GATE else 'MISSED'}; goal {GOAL}: {'met' if ratio >= GOAL else 'missed'})")
    return int(options.check and ratio < GATE)


if __name__ == "__main__":
    sys.exit(main())
