"""Abandoned groups fill their budget. Groups that worked a moment ago come back, and the operator can find and delete the others."""

import itertools
import random
import time
import uuid

import pytest

from weirtest import access, frames
from weirtest.budgeted import Server, await_coordinator, create
from weirtest.kit import check, equal, wait_until
from weirtest.returning import COORDINATOR_NOT_AVAILABLE, abandon, commit, join, leave

WIDTH, POLICY_VIOLATION = 12, 44
PROPERTIES = {"group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 5}
# Longer than the broker needs to delete the groups that it takes for unused.
RECLAIM_S = 3
_OWNED = [(("id", "uuid"), ("partitions", ["i32"]))]
frames.APIS["ConsumerGroupHeartbeat v0"] = (
    68, 0, True,
    (("group", "str"), ("member", "str"), ("epoch", "i32"), ("instance", "str"), ("rack", "str"), ("rebalance_ms", "i32"),
     ("names", ["str"]), ("assignor", "str"), ("owned", _OWNED)),
    (("throttle_ms", "i32"), ("error", "i16"), ("message", "str"), ("member", "str"), ("epoch", "i32"), ("interval_ms", "i32"),
     ("assignment", {"nullable": (("topics", _OWNED),)})))


def ready(server):
    client = server.wire()
    create(client, "t", WIDTH)
    await_coordinator(client)
    return client


def random_names():
    return (f"anonymous.{uuid.UUID(bytes=random.randbytes(16), version=4)}" for _ in itertools.count())


def exhaust(client):
    """New groups take what they can, and then existing ones do."""
    groups = abandon(client, random_names(), "t", WIDTH, 1000) + abandon(client, random_names(), "t", 1, 0)
    abandon(client, groups, "t", WIDTH, 4000)
    equal(commit(client, "new", "t", 1, 0), COORDINATOR_NOT_AVAILABLE, "a new group")
    return groups


def heartbeat(client, epoch, member=""):
    subscription = {"rebalance_ms": 60_000, "names": ["t"], "owned": []} if epoch == 0 else {"rebalance_ms": -1, "names": None, "owned": None}
    return client.call("ConsumerGroupHeartbeat v0", group="modern", member=member, epoch=epoch, instance=None, rack=None, assignor=None,
                       **subscription)


@pytest.mark.seconds(7)
def test_groups_come_back_whatever_others_have_taken(test):
    with Server(test, 32, PROPERTIES) as server:
        client, sizes = ready(server), {"small": 200, "large": 200_000}
        members = {group: join(client, group, size) for group, size in sizes.items()}
        modern = heartbeat(client, 0)
        equal([modern["error"], *(error for error, _ in members.values())], [0] * 3, "the first joins")
        groups = exhaust(client)
        equal([heartbeat(client, -1, modern["member"])["error"], *(leave(client, group, it[1]) for group, it in members.items())], [0] * 3, "leaving")
        time.sleep(RECLAIM_S)
        groups += exhaust(client)
        abandon(client, groups, "t", WIDTH, 4000)
        for group, size in sizes.items():
            equal(join(client, group, size)[0], 0, f"the return of {group}")
        again = heartbeat(client, 0)
        equal((again["error"], len(again["assignment"]["topics"][0]["partitions"])), (0, WIDTH), "the return of a KIP-848 group")
        server.said_soon("WARN", "most common prefix", '"anonymous."')
        test.prove(f"three groups without offsets return after {len(groups)} others have taken all they can; the log names their prefix")


@pytest.mark.seconds(7)
def test_a_group_comes_back_after_a_restart_of_the_broker(test):
    with Server(test, 24, PROPERTIES) as server:
        client = ready(server)
        equal(leave(client, "connect", join(client, "connect")[1]), 0, "leaving")
        exhaust(client)
        client = server.crash()
        await_coordinator(client)
        exhaust(client)
        time.sleep(RECLAIM_S)
        equal(join(client, "connect")[0], 0, "the return")


@pytest.mark.seconds(7)
def test_groups_that_come_and_go_lock_out_no_new_one(test):
    with Server(test, 24, PROPERTIES) as server:
        client = ready(server)
        for n in range(300):
            error, member = join(client, f"brief-{n}", 50_000)
            equal((error, leave(client, f"brief-{n}", member)), (0, 0), f"group {n}")


@pytest.mark.seconds(7)
@pytest.mark.alone  # Each command must start within RECLAIM_S.
def test_groups_are_deleted_by_idle_time_and_prefix(test):
    def weir_group(*arguments):
        return access.weir(test, server, "group", *arguments).split()

    with Server(test, 24, PROPERTIES) as server:
        client = ready(server)
        equal([commit(client, group, "t", 1, 0) for group in ("anonymous.busy", "anonymous.left", "anonymous.quiet", "nightly")], [0] * 4, "commits")
        (_, left), _ = join(client, "anonymous.left"), join(client, "anonymous.quiet")
        groups = exhaust(client)
        equal(weir_group("--list", "--idle-for", "PT1H"), [], "groups that are idle for an hour")
        boundary = time.time()
        time.sleep(RECLAIM_S)
        equal((commit(client, "anonymous.busy", "t", 1, 0), leave(client, "anonymous.left", left)), (0, 0), "signs of life")
        selection = ("--prefix", "anonymous.", "--idle-for")
        check(set(groups) <= set(weir_group("--list", *selection, f"{int((time.time() - boundary) * 1000)}ms")), "the list of idle groups")
        weir_group("--delete", "--all-groups", *selection, f"{int((time.time() - boundary) * 1000)}ms")
        equal(sorted(it["group"] for it in client.call("ListGroups")["groups"]),
              ["anonymous.busy", "anonymous.left", "anonymous.quiet", "nightly"], "the groups that are left")
        wait_until(lambda: commit(client, "new", "t", 1, 0) == 0, "a new group is admitted")
        test.prove(f"{len(groups)} idle groups are deleted; one with a member, a recent member, a recent commit or another prefix stays")


@pytest.mark.seconds(5)
def test_retention_can_be_lowered_when_metadata_is_refused(test):
    with Server(test, 24, PROPERTIES) as server:
        client = ready(server)
        topics = [create(client, f"topic-{n}")[0][0] for n in range(20)]
        names = (f"{n}" for n in itertools.count())
        for size in (4000, 100, 1):
            refusal = next(filter(None, (client.alter(name, {"match": "client_id=" + "x" * size}, kind=16)[0] for name in names)))
            equal(refusal, POLICY_VIOLATION, "a config beyond the budget")
        equal([client.alter(topic, {"retention.ms": 1000})[0] for topic in topics], [0] * len(topics), "errors of lowering retention.ms")
        server.crash()
