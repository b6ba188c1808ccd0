"""Many consumers, each on a thread of its own. Many.java describes the arguments and the output."""

import os
import sys
import threading
import time
import traceback

import confluent_kafka


def open_consumer(topic: str, partition: int) -> confluent_kafka.Consumer:
    properties = dict(it.split("=", 1) for it in sys.argv[6:])
    consumer = confluent_kafka.Consumer({"bootstrap.servers": sys.argv[1], "group.id": "many", "enable.auto.commit": False, **properties})
    consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0)])
    return consumer


def read(consumer: confluent_kafka.Consumer, records: int, finished: threading.Semaphore) -> None:
    offset = 0
    while True:
        for found, error in [(message.offset(), message.error()) for message in consumer.consume(100, 1)]:
            if error or found != offset:
                raise RuntimeError(f"offset {found} instead of {offset}: {error}")
            if (offset := offset + 1) == records:
                finished.release()
        time.sleep(0.005 if offset < records else 1)


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main() -> None:
    threading.excepthook = fail
    partitions, count, records = map(int, sys.argv[3:6])
    first = open_consumer("idle", 0)
    first.poll()
    print("idle", flush=True)
    sys.stdin.readline()
    first.close()
    finished = threading.Semaphore(0)
    for consumer in [open_consumer(sys.argv[2], number % partitions) for number in range(count)]:
        threading.Thread(target=read, args=(consumer, records, finished)).start()
    for _ in range(count):
        finished.acquire()
    print("done", flush=True)


if __name__ == "__main__":
    main()
