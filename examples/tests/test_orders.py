from confluent_kafka import Consumer, Producer


def test_an_order_reaches_its_group(bootstrap_server):
    producer = Producer({"bootstrap.servers": bootstrap_server})
    producer.produce("orders", b"a book")
    producer.flush()
    with Consumer({"bootstrap.servers": bootstrap_server, "group.id": "billing", "auto.offset.reset": "earliest"}) as consumer:
        consumer.subscribe(["orders"])
        assert consumer.poll(60).value() == b"a book"
