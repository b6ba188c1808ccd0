"""Rows for the admin APIs of topics and ACLs."""

import functools
import itertools
import random
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from featured.data import values_of
from featured.requests import Repeated, ask
from featured.row import Row
from featured.server import HOUR_MS, Server, repeated
from paired import Turn
from weirtest import access, batches
from weirtest.kit import equal, wait_until
from weirtest.messages import Message

TOPIC_RESOURCE, LITERAL, READ, ALLOW, ANY = 2, 3, 3, 3, 1
PARTITIONS_PER_TOPIC = 20
SEARCHED_BATCHES, SEARCHES = 200, 100
EVERY_ACL = {"resource_type_filter": ANY, "resource_name_filter": None, "pattern_type_filter": ANY, "principal_filter": None, "host_filter": None,
             "operation": ANY, "permission_type": ANY}


def describe_configs(server: Server, count: int) -> Iterator[Turn]:
    with server.topics(count, 1, {"retention.ms": HOUR_MS}) as topics:
        request = Repeated(server.client, "DescribeConfigs", lambda it: equal(sum(bool(each["configs"]) for each in it["results"]), count, "topics"),
                           resources=[{"resource_type": TOPIC_RESOURCE, "resource_name": it, "configuration_keys": None} for it in topics],
                           include_synonyms=True)
        yield functools.partial(server.repeat, request, count)


def metadata(server: Server, partitions: int) -> Iterator[Turn]:
    with server.topics(partitions // PARTITIONS_PER_TOPIC, PARTITIONS_PER_TOPIC) as topics:
        request = Repeated(server.client, "Metadata", lambda it: equal(sum(len(each["partitions"]) for each in it["topics"]), partitions, "partitions"),
                           topics=[{"name": it} for it in topics], allow_auto_topic_creation=False)
        yield functools.partial(server.repeat, request)


def list_offsets(server: Server, batch_kib: int) -> Iterator[Turn]:
    """The records' timestamps are 1 ms apart."""
    def search(offset: int) -> Repeated:
        return Repeated(server.client, "ListOffsets", lambda it: equal(it["topics"][0]["partitions"][0]["offset"], offset, "the offset"),
                        replica_id=-1, topics=[{"name": topic, "partitions": [{"timestamp": first_ms + offset}]}], timeout_ms=60_000)

    values, first_ms = values_of(100)[:(batch_kib << 10) // 100], batches.now_ms() - HOUR_MS
    with server.topic(1) as topic:
        for number in range(SEARCHED_BATCHES):
            server.append([topic], 1, batches.build(values, first_ms + number * len(values), codec="lz4"))
        searches = itertools.cycle(map(search, random.Random(1).sample(range(SEARCHED_BATCHES * len(values)), SEARCHES)))
        yield lambda: server.repeat(lambda: next(searches)())


def creating_topics(server: Server, count: int) -> Iterator[Turn]:
    """Each topic gets a record, and the turn ends when all files are gone, so that no broker can defer its work."""
    def step() -> None:
        server.append(topics := server.create_topics(count, 1), 1, batch)
        server.delete_topics(topics)

    def work() -> int:
        steps = repeated(step)
        server.await_removal()
        return steps * count

    batch = batches.build([b"first"])
    yield functools.partial(server.measure, work)


def with_authorizer(kind: str, directory: Path) -> Mapping[str, object]:
    return {**access.AUTHORIZER, "super.users": "User:ANONYMOUS"}


def create_acls(server: Server, numbers: Sequence[int]) -> None:
    ask(server.client, "CreateAcls", creations=[
        {"resource_type": TOPIC_RESOURCE, "resource_name": f"topic{it}", "resource_pattern_type": LITERAL, "principal": f"User:user{it}", "host": "*",
         "operation": READ, "permission_type": ALLOW} for it in numbers])


def delete_acls(server: Server, numbers: Sequence[int]) -> None:
    """Each ACL has a filter of its own."""
    response = ask(server.client, "DeleteAcls", filters=[
        {"resource_type_filter": TOPIC_RESOURCE, "resource_name_filter": f"topic{it}", "pattern_type_filter": LITERAL,
         "principal_filter": f"User:user{it}", "host_filter": "*", "operation": READ, "permission_type": ALLOW} for it in numbers])
    equal([len(it["matching_acls"]) for it in response["filter_results"]], [1] * len(numbers), "the deleted ACLs")


def changing_acls(server: Server, count: int) -> Iterator[Turn]:
    def step() -> None:
        create_acls(server, range(count))
        delete_acls(server, range(count))
    yield functools.partial(server.repeat, step, count)


def describing_acls(server: Server, count: int) -> Iterator[Turn]:
    def is_complete(response: Message) -> bool:
        return len(response["resources"]) == count

    create_acls(server, range(count))
    wait_until(lambda: is_complete(ask(server.client, "DescribeAcls", **EVERY_ACL)), "the ACLs")
    yield functools.partial(server.repeat, Repeated(server.client, "DescribeAcls", lambda it: equal(is_complete(it), True, "all ACLs"), **EVERY_ACL))
    delete_acls(server, range(count))


ROWS = [
    Row("DescribeConfigs", "topic", "topics: {}", (1, 50), describe_configs),
    Row("ListOffsets by time", "request", "lz4 batches of {} KiB", (4, 64), list_offsets),
    Row("Metadata", "request", "partitions: {:,}", (20, 2000), metadata),
    Row("creating and deleting topics", "topic", "topics: {}", (1, 50), creating_topics),
    Row("creating and deleting ACLs", "ACL", "ACLs: {}", (1, 100), changing_acls, settings=with_authorizer),
    Row("describing ACLs", "request", "ACLs: {:,}", (10, 1000), describing_acls, settings=with_authorizer),
]
