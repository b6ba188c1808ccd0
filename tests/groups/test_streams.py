"""Streams groups at the level of requests: failover to standby tasks, and what must not be stored."""

import pytest

from weirtest.budgeted import Server, await_coordinator, create
from weirtest.kit import equal, wait_until
from weirtest.messages import Connection
from weirtest.sharing import ENABLED, ROLES, StreamsMember

pytestmark = pytest.mark.external
INVALID_REQUEST = 42
TOPOLOGY = [{"subtopology_id": "0", "source_topics": ["t"], "state_changelog_topics": [{"name": "changelog"}]}]
QUICK = {"group.streams.initial.rebalance.delay.ms": 0, "group.streams.assignment.interval.ms": 0, "group.streams.num.standby.replicas": 1}


@pytest.mark.alone
def test_a_failover_promotes_each_threads_standby_also_if_a_response_is_lost(test):
    with Server(test, 64, ENABLED | QUICK) as server:
        client = Connection(server.bootstrap)
        create(client, "t", 12)
        await_coordinator(client)
        owner = StreamsMember("app", "a", TOPOLOGY)
        threads = [StreamsMember("app", name, TOPOLOGY, process_id="shared", user_endpoint={"host": "h", "port": 1}) for name in "bc"]

        def is_stable():
            for member in (*threads, owner):
                member.beat(client)
            return all((len(it.tasks()), len(it.tasks("standby_tasks"))) == (4, 2) for it in threads)
        wait_until(is_stable, lambda: f"the assignment: {[it.owned for it in threads]}", 30)
        owner.beat(client, member_epoch=-1)
        for thread in threads:
            expected = thread.tasks() | thread.tasks("standby_tasks")
            client.ask("StreamsGroupHeartbeat", **thread.names, **thread.owned, member_epoch=thread.epoch)
            equal((response := thread.beat(client))["error_code"], 0, "the repeated heartbeat")
            equal(thread.tasks(), expected, "the active tasks")
        served = [sorted(n for it in host["active_partitions"] for n in it["partitions"]) for host in response["partitions_by_user_endpoint"]]
        equal(served, [list(range(12))], "the partitions of the process's endpoint")


def test_a_standby_that_is_promoted_and_moved_at_once_is_closed_first(test):
    with Server(test, 64, ENABLED | QUICK) as server:
        client = Connection(server.bootstrap)
        create(client, "t", 2)
        await_coordinator(client)
        slow, sibling = (StreamsMember("app", name, TOPOLOGY, process_id="shared") for name in "ab")
        other = StreamsMember("app", "c", TOPOLOGY)
        wait_until(lambda: slow.beat(client) and slow.tasks(), "the first assignment")
        wait_until(lambda: other.beat(client) and slow.beat(client) and slow.tasks("standby_tasks") == {("0", 1)}, "the standby task")
        running = dict(slow.owned)
        other.beat(client, member_epoch=-1)
        slow.beat(client)
        equal(slow.tasks(), {("0", 0), ("0", 1)}, "the promotion")
        sibling.beat(client)
        slow.beat(client, **dict.fromkeys(ROLES))
        slow.beat(client, **running)
        sibling.beat(client)
        equal(sibling.tasks(), set(), "the other thread's tasks while the standby task runs")
        slow.beat(client)
        sibling.beat(client)
        equal(sibling.tasks(), {("0", 1)}, "the other thread's tasks after it is closed")


def test_what_kafka_could_not_load_and_long_ids_are_refused(test):
    with Server(test, 64, ENABLED) as server:
        client = Connection(server.bootstrap)
        await_coordinator(client)
        for fields, code in [({"client_tags": [{"key": key, "value": "v"} for key in "aba"]}, INVALID_REQUEST),
                             ({"topology": {"epoch": -1, "subtopologies": TOPOLOGY}}, INVALID_REQUEST),
                             ({"topology": {"subtopologies": [TOPOLOGY[0] | {"subtopology_id": "s" * 256}]}}, INVALID_REQUEST),
                             ({"topology": {"subtopologies": [TOPOLOGY[0] | {"subtopology_id": "s" * 255}]}}, 0)]:
            equal(StreamsMember("app", "a", TOPOLOGY).beat(client, **fields)["error_code"], code, str(fields))
