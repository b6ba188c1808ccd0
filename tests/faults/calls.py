"""The calls of test_retries.py with librdkafka. That file describes the input and the output."""

import os
import sys
import threading
import uuid

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT_SECONDS = 120
CLIENTS = {}


def open_client(name, operation):
    config = {"bootstrap.servers": sys.argv[1], "client.id": name}
    if operation == "consume":
        return Consumer(config | {"group.id": name, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    if operation == "transact":
        producer = Producer(config | {"transactional.id": name})
        producer.init_transactions()
        return producer
    return AdminClient(config) if operation == "create" else Producer(config)


def call(client, operation):
    errors = []
    match operation:
        case "produce":
            client.produce("t", b"x", on_delivery=lambda error, _: errors.append(error))
            client.flush()
        case "consume":
            client.subscribe(["t"])
            message = client.poll(TIMEOUT_SECONDS)
            errors.append("no record" if message is None else message.error())
        case "commit":
            client.commit(offsets=[TopicPartition("t", 0, 1)], asynchronous=False)
        case "create":
            topic = uuid.uuid4().hex
            client.create_topics([NewTopic(topic, 1, 1)])[topic].result()
        case "transact":
            client.begin_transaction()
            call(client, "produce")
            client.commit_transaction()
    if any(errors):
        raise KafkaException(*errors)


def report(name, operation):
    result = "ok"
    try:
        if name not in CLIENTS:
            CLIENTS[name] = open_client(name, operation)
        call(CLIENTS[name], operation)
    except KafkaException as error:
        result = error
    os.write(sys.stdout.fileno(), f"{name} {result}\n".encode())


if __name__ == "__main__":
    for line in sys.stdin:
        threading.Thread(target=report, args=line.split(), daemon=True).start()
