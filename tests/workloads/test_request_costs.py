"""The system calls, allocations and copies of the most frequent requests. The tables here are upper bounds.

Copies are counted per byte of payload: the difference between two sizes of a request, divided by the difference of their payloads and rounded.
`kernel copies` are those of all read, write, receive and send calls, but not of sendfile. `user copies` are those of memcpy, memmove
and memset, which the compiler calls for every copy or fill whose length is not a constant. Checksums and decompression are not copies.
Calls that only wake a thread or let it sleep are not counted (`costs.SCHEDULING`).

`shared locks` are those of the memory pool, the chunk pools, the producer quota, the fetch sessions and the coordinators' leases, which call
`count_shared_lock`. A table without them expects none."""

import itertools

import pytest

from weirtest import costs, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.small_requests import Consumer
from weirtest.weir import Weir

RECORDS = 8
# Both sizes arrive in one packet and fit in a read window.
SMALL_BATCHES = (4 << 10, 28 << 10)
FEWEST_STEPS, MOST_STEPS = 10, 500

PRODUCE = {"recvfrom": 1, "pwritev": 1, "sendto": 1, "allocations": 3, "kernel copies": 2}
LARGE_PRODUCE = {"pwritev": 1, "sendto": 1, "kernel copies": 2, "user copies": 0, ...: ...}
# One produce request and two fetches. The batch is copied into the cache of the latest batches, and from there into each response.
TAILING = {"recvfrom": 3, "pwritev": 1, "sendto": 3, "allocations": 21, "kernel copies": 4, "user copies": 3}
# A socket measures its queues after every 32 KiB.
BACKLOG = {"recvfrom": 1, "cachestat": 5, "preadv2": 4, "sendto": 1, "sendfile": 1, "getsockopt": 1, "allocations": 10}
COMMIT = {"recvfrom": 1, "pwritev": 1, "sendto": 1, "allocations": 31, "kernel copies": 2, "user copies": 5}
# One produce request and two replica fetches.
LEADER = {"recvfrom": 3, "pwritev": 1, "pread64": 1, "sendto": 3, "allocations": 26, "kernel copies": 4, "user copies": 1}
FOLLOWER = {"recvfrom": 2, "pwritev": 1, "sendto": 2, "allocations": 10, "kernel copies": 2}


def check_costs(test, meters, step, sizes, *expected):
    """`step` takes the size of its payload. Each broker has one table, with the highest allowed costs of the smaller size.
    With `...` among its keys, the costs that it omits are free."""
    def found_by(small, large):
        small, large = costs.lowest(small), costs.lowest(large)
        for name, kind in (("kernel copies", "bytes in the kernel"), ("user copies", "bytes in user space")):
            small[name] = round((large.get(kind, 0) - small.pop(kind, 0)) / (sizes[1] - sizes[0]))
        return small

    def excess(found, table):
        names = table.keys() - {...} if ... in table else found.keys() | table.keys()
        return {name: f"{found.get(name, 0)}, at most {table.get(name, 0)}" for name in sorted(names) if found.get(name, 0) > table.get(name, 0)}

    check(all(meter.read()["shared locks"] for meter in meters), "not even startup has counted a shared lock")
    samples = [([], []) for _ in meters]
    # Further steps only remove the work of timers from the lowest counts, so a cost that was added to every step remains.
    for count in range(1, MOST_STEPS + 1):
        for index, size in enumerate(sizes):
            for own, cost in zip(samples, costs.sample(meters, lambda size=size: step(size)), strict=True):
                own[index].append(cost)
        if count >= FEWEST_STEPS:
            found = [found_by(*it) for it in samples]
            if not any(wrong := [excess(*it) for it in zip(found, expected, strict=True)]):
                # A meter that sees nothing would be within every bound.
                check(all(it.get("allocations") and it.get("sendto") for it in found), "the meter has missed the requests:", found)
                return test.prove(f"after {count} steps of each size: {[dict(sorted(it.items())) for it in found]}")
    check(False, "the costs have risen; update the table if that is intended:", *wrong)


def started(test):
    server = Weir(test, prefix=costs.counting_prefix(test), overrides={"scrub.bytes.per.second": 0})
    equal(server.wire().create_topic("t"), 0, "CreateTopics")
    return server, costs.Meter(test, server)


def producer_of(server):
    """A function that appends a batch of an idempotent producer to the topic t, and returns its offset."""
    client, sequences = server.wire(), itertools.count(0, RECORDS)
    producer = client.new_producer()

    def produce(size):
        error, offset = client.produce("t", 0, wire.batch([bytes(size // RECORDS)] * RECORDS, producer=(*producer, next(sequences))))
        equal(error, 0, "Produce")
        return offset
    return produce


@pytest.mark.external
def test_produce(test):
    server, meter = started(test)
    check_costs(test, [meter], producer_of(server), SMALL_BATCHES, PRODUCE)


@pytest.mark.external
def test_produce_of_a_large_batch(test):
    server, meter = started(test)
    # The number of reads of a batch above the read window depends on how its packets arrive.
    check_costs(test, [meter], producer_of(server), (128 << 10, 256 << 10), LARGE_PRODUCE)


@pytest.mark.external
def test_produce_and_the_fetches_of_two_consumers_that_wait_for_it(test):
    server, meter = started(test)
    produce, consumers, offsets = producer_of(server), [Consumer(server.wire(), "t"), Consumer(server.wire(), "t")], itertools.count(0, RECORDS)

    def step(size):
        offset = next(offsets)
        for consumer in consumers:
            consumer.send(offset)
            meter.settle()
        equal(produce(size), offset, "the offset")
        equal([consumer.receive() for consumer in consumers], [1, 1], "the batches")
    check_costs(test, [meter], step, SMALL_BATCHES, TAILING)


@pytest.mark.external
def test_fetch_of_a_cached_backlog(test):
    server, meter = started(test)
    produce, consumer = producer_of(server), Consumer(server.wire(), "t")
    offsets = [produce(16 << 10) for _ in range(40)]

    def step(size):
        consumer.send(offsets[10], max_bytes=size)
        equal(consumer.receive(), size // (16 << 10) - 1, "the batches")
    check_costs(test, [meter], step, (80 << 10, 96 << 10), BACKLOG)


@pytest.mark.external
def test_commit(test):
    server, meter = started(test)
    client, offsets = server.wire(), itertools.count()
    wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", "t", 0, 0) == 0, "the coordinator")

    def step(size):
        partition = {"index": 0, "offset": next(offsets), "leader_epoch": -1, "metadata": "m" * size}
        response = client.call("OffsetCommit", group="g", generation=-1, member="", topics=[{"name": "t", "partitions": [partition]}])
        equal(response["topics"][0]["partitions"][0]["error"], 0, "OffsetCommit")
    check_costs(test, [meter], step, (8, 908), COMMIT)


@pytest.mark.jvm
def test_produce_and_the_replica_fetches_that_it_causes(test):
    # The brokers' own requests are made rare, so that most steps have none of them.
    rare = {"broker.heartbeat.interval.ms": 2000, "replica.fetch.wait.max.ms": 60_000, "replica.lag.time.max.ms": 120_000,
            "replica.socket.timeout.ms": 120_000, "scrub.bytes.per.second": 0}
    with Cluster(test, [WEIR, WEIR], properties=rare, start=False,
                 controller_properties={"metadata.max.idle.interval.ms": 0, "broker.session.timeout.ms": 120_000}) as cluster:
        cluster[1].prefix = cluster[2].prefix = costs.counting_prefix(test)
        cluster.start()
        cluster.create_topic([[1, 2]], {"min.insync.replicas": 2}, name="t")
        leader, follower = (costs.Meter(test, cluster[it]) for it in (1, 2))
        produce = producer_of(cluster[1])

        def fetches():
            follower.read()
            return follower.sends[cluster[1].addresses["INTERNAL"]]

        def step(size):
            """The follower fetches the records, and then the new high watermark."""
            before = fetches()
            produce(size)
            wait_until(lambda: fetches() >= before + 2, "two fetches", pause=0.002)
        check_costs(test, [leader, follower], step, SMALL_BATCHES, LEADER, FOLLOWER)
