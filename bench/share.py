#!/usr/bin/env python3
"""Measures records delivered and acknowledged per broker CPU-second, for weir and for a warm Apache Kafka in the same run.

In each pass, the members of a new share group drain one topic. As the Java consumer does by default, they fetch 500 records at a time and
accept them with their next fetch. Kafka's JIT compiler time is not counted."""

import sys
import time
import uuid

import beside_kafka
from paired import Gate
from weirtest import brokers, frames, sharing
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection

GATE = Gate(1.5, goal=4)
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


def one_round(broker: brokers.Broker, client: Connection, records: int, seconds: float) -> int:
    """Returns the number of acknowledged records."""
    passes, end = 0, time.monotonic() + seconds
    while not passes or time.monotonic() < end:
        drain(broker, client, records)
        passes += 1
    return passes * records


def main() -> int:
    parser = beside_kafka.parser(__doc__)
    parser.add_argument("--records", type=int, default=1_000_000, help="in the topic")
    options = parser.parse_args()

    def prepare(broker: brokers.Broker) -> beside_kafka.Load:
        client = Connection(broker.bootstrap)
        records = fill(client, options.records)
        return lambda seconds: one_round(broker, client, records, seconds)
    return beside_kafka.compare(options, "records", GATE, prepare, {"log.dirs.format.release": "4.4"})


if __name__ == "__main__":
    sys.exit(main())
