"""A producer's first batch is not overtaken, and a producer that continues its sequence in an empty partition gets no error."""

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

from interop.test_confluent import produce_all
from weirtest import wire
from weirtest.kit import WAIT, equal
from weirtest.weir import Weir

NOT_ENOUGH_REPLICAS = 19


def test_later_batches_wait_for_the_first(test):
    client = Weir(test).wire()
    client.create_topic("t")

    def produce(producer, *sequences):
        return [client.produce("t", 0, wire.batch([b"x"], producer=(producer, 0, it)))[0] for it in sequences]
    equal(produce(7, 1, 2), [NOT_ENOUGH_REPLICAS] * 2, "later batches in a new partition")
    others = range(100, 150)
    equal({produce(it, 1)[0] for it in others}, {NOT_ENOUGH_REPLICAS}, "the second batches of other producers")
    equal({produce(it, 0)[0] for it in others}, {0}, "their first batches")
    equal(produce(7, 3, 0, 1, 2, 3), [NOT_ENOUGH_REPLICAS, 0, 0, 0, 0], "the last batch in flight, and the retries")
    client.delete_records("t", 0, 4 + len(others))
    equal(produce(9, 40), [0], "an unknown producer after all records were deleted")
    test.prove("batches that arrive before the first one are retried, and all are stored in order")


def test_librdkafka_continues_in_a_topic_that_was_created_again(test):
    server = Weir(test, overrides={"auto.create.topics.enable": "false"})
    client, config = server.wire(), {"bootstrap.servers": server.bootstrap}
    admin, producer = AdminClient(config), Producer({**config, "enable.idempotence": True, "batch.num.messages": 1})
    for _ in range(2):
        client.create_topic("t")
        delivered = produce_all(producer, "t", [{"value": b"%d" % it} for it in range(20)])
        equal([(it.offset(), int(it.value())) for it in delivered], [(it, it) for it in range(20)], "the offsets and values")
        admin.delete_topics(["t"])["t"].result(WAIT)
    test.prove("an idempotent producer stores each record once and in order, without an error")
