"""A FastStream application that relays single records and batches to another topic."""

import asyncio
import sys

from faststream import AckPolicy, FastStream
from faststream.confluent import KafkaBroker, KafkaMessage

bootstrap, source, sink = sys.argv[1:]
broker = KafkaBroker(bootstrap, allow_auto_create_topics=False, logger=None)


@broker.subscriber(source, group_id=f"{source}-single", auto_offset_reset="earliest", ack_policy=AckPolicy.ACK, session_timeout_ms=120_000)
@broker.publisher(sink)
async def single(number: int, message: KafkaMessage) -> str:
    return f"single {number} {type(message.raw_message).__module__}"


@broker.subscriber(source, group_id=f"{source}-batch", auto_offset_reset="earliest", batch=True, max_records=4, session_timeout_ms=120_000)
async def batch(numbers: list[int], message: KafkaMessage) -> None:
    for number, raw in zip(numbers, message.raw_message, strict=True):
        await broker.publish(f"batch {number} {type(raw).__module__}", sink)


asyncio.run(FastStream(broker, logger=None).run())
