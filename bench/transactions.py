#!/usr/bin/env python3
"""Measures transactions committed per broker CPU-second, for weir and for a warm Apache Kafka in the same run.

Each producer commits transactions of one record in each of two partitions. Kafka's JIT compiler time is not counted."""

import sys
import threading
import time

import beside_kafka
from paired import Gate
from weirtest import brokers, measure

GATE = Gate(1, goal=3)
PARTITIONS = 8


def commit_for(bootstrap: str, name: str, seconds: float, counts: list[int]) -> None:
    """Appends the number of committed transactions to `counts`."""
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name, "linger.ms": 0, "log_level": 0})
    producer.init_transactions(120)
    producer.list_topics("transactions", timeout=120)
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        producer.begin_transaction()
        for step in range(2):
            producer.produce("transactions", b"x" * 100, partition=(2 * count + step) % PARTITIONS)
        producer.commit_transaction(120)
        count += 1
    counts.append(count)


def one_round(bootstrap: str, producers: int, seconds: float) -> int:
    """Returns the number of committed transactions."""
    counts: list[int] = []
    threads = [threading.Thread(target=commit_for, args=(bootstrap, f"bench-{n}", seconds, counts)) for n in range(producers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if len(counts) != producers:
        sys.exit(f"{producers - len(counts)} producers failed")
    return sum(counts)


def main() -> int:
    parser = beside_kafka.parser(__doc__)
    parser.add_argument("--producers", type=int, default=16)
    options = parser.parse_args()

    def prepare(broker: brokers.Broker) -> beside_kafka.Load:
        measure.make_topic(broker.bootstrap, "transactions", PARTITIONS)
        return lambda seconds: one_round(broker.bootstrap, options.producers, seconds)
    return beside_kafka.compare(options, "transactions", GATE, prepare)


if __name__ == "__main__":
    sys.exit(main())
