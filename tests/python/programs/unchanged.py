"""Reads one record with each kind of confluent-kafka consumer. Only weir's has `buffer_memory` in its statistics."""

import asyncio
import json
import multiprocessing
import sys

from confluent_kafka import Consumer, DeserializingConsumer, Producer
from confluent_kafka.aio import AIOConsumer
from confluent_kafka.serialization import StringDeserializer


class Subclass(Consumer):
    def __init__(self, config):
        super().__init__(config)
        self._config = self._session = self._link = None


def config(bootstrap, group, stats_cb):
    return {"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest", "statistics.interval.ms": 10, "stats_cb": stats_cb}


def report(name, value, statistics):
    print(name, value, json.loads(statistics[0])["buffer_memory"]["limit_bytes"], flush=True)


def read(name, kind, bootstrap, topic, extra=None):
    statistics = []
    with (kind or Consumer)(config(bootstrap, topic + name, statistics.append) | (extra or {})) as consumer:
        consumer.subscribe([topic])
        value = consumer.poll().value()
        while not statistics:
            consumer.poll(0.01)
    report(name, value if extra else value.decode(), statistics)


async def read_async(bootstrap, topic):
    statistics = []

    async def stats_cb(text):
        statistics.append(text)

    async def on_assign(consumer, partitions):
        await consumer.assign(partitions)

    consumer = AIOConsumer(config(bootstrap, topic + "asyncio", stats_cb))
    await consumer.subscribe([topic], on_assign=on_assign)
    message = await consumer.poll()
    while not statistics:
        await consumer.poll(0.01)
    await consumer.commit(message, asynchronous=False)
    await consumer.close()
    report("asyncio", message.value().decode(), statistics)


if __name__ == "__main__":
    place = sys.argv[1:3]
    print(*sys.argv[3:])
    read("plain", Consumer, *place)
    read("subclass", Subclass, *place)
    read("deserializing", DeserializingConsumer, *place, {"value.deserializer": StringDeserializer()})
    asyncio.run(read_async(*place))
    child = multiprocessing.get_context("spawn").Process(target=read, args=("spawned", None, *place))
    child.start()
    child.join()
    print("producer", Producer.__module__.rpartition(".")[2])
