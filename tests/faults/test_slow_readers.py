"""A response that outlives its metadata image continues while there is memory for that image."""

import select

import pytest

from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.messages import kafka
from weirtest.weir import Weir

pytestmark = [pytest.mark.external, pytest.mark.seconds(8)]

# Their descriptions exceed the socket buffers.
RESOURCES = [{"resource_type": 2, "resource_name": "t", "configuration_keys": None}] * 1000


def stall_across_a_change(server):
    admin, reader = server.wire(), server.wire()
    equal(admin.create_topic("t", 20), 0, "CreateTopics")
    reader.send(kafka("DescribeConfigs", 4), resources=RESOURCES, include_synonyms=True, include_documentation=False)
    check(select.select([reader.socket], [], [], WAIT)[0], "the response does not begin")
    equal(admin.create_topic("later"), 0, "CreateTopics")
    return reader


def test_a_slow_reader_of_old_metadata_is_closed_only_without_memory(test):
    buffers = {"socket.send.buffer.bytes": 65536}
    free, short = Weir(test, "free", overrides=buffers), Weir(test, "short", overrides=buffers | {"max.waiting.requests": 1})
    readers = [stall_across_a_change(server) for server in (free, short)]
    short.said_soon("no memory to keep its outdated metadata")
    wait_until(lambda: float(free.metrics()['weir_memory_use_bytes{use="waiting"}']) > 0, "the old image is leased")
    equal(len(readers[0].receive(kafka("DescribeConfigs", 4))["results"]), len(RESOURCES), "the results")
    test.prove("the response is complete if the old image fits, and its connection is closed otherwise")
