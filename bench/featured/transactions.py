"""The row for transactions."""

import functools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Producer

from featured.row import Row
from featured.server import Server, repeated
from paired import Figures, Turn
from weirtest.kit import WAIT, wait_until

# One producer spends most of its time in librdkafka's timers.
PRODUCERS = 8
RECORDS_PER_PARTITION = 5


def transactions(server: Server, partitions: int) -> Iterator[Turn]:
    def commit(producer: Producer) -> None:
        producer.begin_transaction()
        for partition in list(range(partitions)) * RECORDS_PER_PARTITION:
            producer.produce(topic, bytes(100), partition=partition)
        producer.commit_transaction(WAIT)

    def work() -> int:
        counts.append(sum(pool.map(repeated, (functools.partial(commit, it) for it in producers))))
        return counts[-1]

    def turn() -> Figures:
        figures = server.measure(work)
        end = sum(counts) * (RECORDS_PER_PARTITION + 1)
        wait_until(lambda: server.end_offsets([topic], partitions) == [end] * partitions, "every record and marker")
        return figures

    counts: list[int] = []
    with server.topic(partitions) as topic, ThreadPoolExecutor(PRODUCERS) as pool:
        producers = [Producer({"bootstrap.servers": server.address, "transactional.id": server.name("producer"), "linger.ms": 1,
                               "retry.backoff.ms": 10, "log_level": 0}) for _ in range(PRODUCERS)]
        list(pool.map(lambda it: (it.init_transactions(WAIT), it.list_topics(topic, WAIT)), producers))
        yield turn
        producers.clear()


ROWS = [Row("transactions", "transaction", "partitions: {}", (1, 16), transactions)]
