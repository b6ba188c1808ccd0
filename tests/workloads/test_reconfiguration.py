"""What an operator changes on a running broker that is in trouble: the memory budget and the log levels."""

import itertools

import pytest

from weirtest import access
from weirtest.batches import MIB
from weirtest.budgeted import Server, await_coordinator, create, each_partition, partitions_of, tmpfs
from weirtest.kit import check, equal

BUDGET = "memory.budget.bytes"
BROKER, BROKER_LOGGER = 4, 8
COORDINATOR_NOT_AVAILABLE, INVALID_CONFIG, INVALID_REQUEST, POLICY_VIOLATION = 15, 40, 42, 44


def described(client, kind):
    response = client.call("DescribeConfigs", resources=[{"type": kind, "name": "1", "keys": None}], synonyms=False)
    return {it["name"]: it["value"] for it in response["resources"][0]["configs"]}


def delete(client, kind, resource, name, validate=False):
    resources = [{"type": kind, "name": resource, "configs": [{"name": name, "op": 1, "value": None}]}]
    return client.call("IncrementalAlterConfigs", resources=resources, validate=validate)["resources"][0]["error"]


def commit_large(client, group):
    """The error code of a commit of 60 kB."""
    topics = each_partition(["t"], 15, offset=1, leader_epoch=-1, metadata="m" * 4000)
    return partitions_of(client.call("OffsetCommit", group=group, generation=-1, member="", topics=topics))[0]["error"]


@pytest.mark.seconds(15)
@pytest.mark.root
def test_a_full_budget_is_raised_and_stays_raised(test):
    with Server(test, 20, {"offsets.topic.num.partitions": 1}, data=tmpfs(test, "1g")) as server:
        client = server.wire()
        create(client, "t", 15)
        await_coordinator(client)
        groups = next(n for n in itertools.count() if commit_large(client, f"g{n}"))
        equal(commit_large(client, f"g{groups}"), COORDINATOR_NOT_AVAILABLE, "a group beyond the budget")
        topics = itertools.count()
        for width in (50, 1):
            equal(next(filter(None, (client.create_topic(f"t{n}", width) for n in topics))), POLICY_VIOLATION, "a topic beyond the budget")

        server.budget = 64 * MIB
        access.weir(test, server, "config", "--alter", "--entity-type", "brokers", "--entity-name", "1", "--add-config", f"{BUDGET}=64MiB")
        equal((server.metric("weir_memory_limit_bytes"), described(client, BROKER)[BUDGET]), (64 * MIB, str(64 * MIB)), "the budget")
        check(server.metric("weir_memory_plan_bytes") <= 64 * MIB, "the plan exceeds the budget")
        create(client, "wide", 3000)
        names = [f"g{n}" for n in range(max(3 * groups, 200))]
        equal({commit_large(client, name) for name in names}, {0}, "errors of commits in the raised budget")

        client = server.crash()
        source = f"the dynamic config of {64 * MIB} overrides the static value of {20 * MIB}"
        check(source in server.log.read_text(), "the log does not say where the budget comes from")
        await_coordinator(client)
        equal({client.committed(name, "t", 14) for name in names}, {(0, 1)}, "offsets after kill -9")
        equal(client.offset_for("wide", 2999, -1), (0, 0), "the last partition after kill -9")
        test.prove(f"20 MiB held {groups} groups; raised to 64 MiB it holds {len(names)} and 3,000 more partitions, also after kill -9")


def test_a_budget_that_cannot_be_applied_is_refused(test):
    with Server(test, 32) as server:
        client = server.wire()
        for resource in ("1", ""):
            for value, reason in (("24MiB", "cannot be lowered"), (1 << 50, "has only"), ("plenty", "plenty")):
                code, message = client.alter(resource, {BUDGET: value}, BROKER)
                check(code == INVALID_REQUEST and reason in message, value, code, message)
        equal(client.alter("", {BUDGET: "48MiB"}, BROKER)[0], 0, "the default of all brokers")
        equal(server.metric("weir_memory_limit_bytes"), 48 * MIB, "the raised budget")
        equal(delete(client, BROKER, "", BUDGET), 0, "deleting the value")
        server.said_soon("WARN", "cannot be lowered", str(32 * MIB))
        equal(server.metric("weir_memory_limit_bytes"), 48 * MIB, "the budget until the restart")
        server.crash()
        equal(server.metric("weir_memory_limit_bytes"), 32 * MIB, "the budget after the restart")


def test_log_levels(test):
    with Server(test, 32) as server:
        client = server.wire()
        check(not server.said("DEBUG"), "DEBUG lines by default")
        equal(client.alter("1", {"root": "DEBUG"}, BROKER_LOGGER)[0], 0, "root=DEBUG")
        broken = server.wire()
        broken.socket.sendall(b"\0\0\0\x20half")
        broken.close()
        server.said_soon("DEBUG", "connection closed")
        equal(client.alter("1", {"root": "INFO", "weir_storage": "TRACE"}, BROKER_LOGGER)[0], 0, "two loggers")
        expected = {"root": "INFO", "weir_broker": "INFO", "weir_storage": "TRACE", "weir_storage::log::cleaner": "TRACE"}
        for config in ({"root": "WARN", "no.such.logger": "INFO"}, {"root": "LOUD"}):
            equal(client.alter("1", config, BROKER_LOGGER)[0], INVALID_CONFIG, config)
        equal(delete(client, BROKER_LOGGER, "1", "weir_storage", validate=True), 0, "validation only")
        levels = described(client, BROKER_LOGGER)
        equal({name: levels[name] for name in expected}, expected, "the levels")
        equal(delete(client, BROKER_LOGGER, "1", "weir_storage"), 0, "removing a level")
        equal(set(described(client, BROKER_LOGGER).values()), {"INFO"}, "the levels without it")
        equal(client.alter("1", {"root": "ERROR"}, BROKER_LOGGER)[0], 0, "root=ERROR")
        equal(described(server.crash(), BROKER_LOGGER)["root"], "INFO", "the level after a restart")
