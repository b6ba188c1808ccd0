"""Counts the records of a topic and their bytes. It uses only confluent-kafka."""

import argparse

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition


def count(consumer: Consumer, topic: str) -> tuple[int, int]:
    metadata = consumer.list_topics(topic, timeout=60).topics[topic]
    if metadata.error:
        raise KafkaException(metadata.error)
    unfinished = set(metadata.partitions)
    consumer.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in unfinished])
    records = size_bytes = 0
    while unfinished:
        for message in consumer.consume(500, timeout=1):
            if message.error() is None:
                records += 1
                size_bytes += len(message.value() or b"")
            elif message.error().code() == KafkaError._PARTITION_EOF:
                unfinished.discard(message.partition())
            else:
                raise KafkaException(message.error())
    return records, size_bytes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bootstrap_server")
    parser.add_argument("topic")
    arguments = parser.parse_args()
    consumer = Consumer({"bootstrap.servers": arguments.bootstrap_server, "group.id": "count", "enable.auto.commit": False,
                         "enable.partition.eof": True})
    try:
        records, size_bytes = count(consumer, arguments.topic)
    finally:
        consumer.close()
    print(f"{records} records, {size_bytes} bytes")


if __name__ == "__main__":
    main()
