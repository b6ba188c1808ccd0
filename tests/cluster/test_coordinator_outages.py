"""Coordinators below min.insync.replicas, and groups that a broker inherits."""

import json
import urllib.request

import pytest

from cluster.test_coordinators import NOT_AVAILABLE, OFFSETS, ONE_PARTITION, TRANSACTIONS, Producer, create_internal_topics, lead, settled
from weirtest.budgeted import each_partition
from weirtest.cluster import WEIR, Cluster, errors_in
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.session import UNSTABLE_OFFSET_COMMIT, ask, stable_offset

pytestmark = pytest.mark.jvm

GROUP_BYTES = "weir_group_state_bytes"


def problems(node):
    with urllib.request.urlopen(f"http://{node.http}/health", timeout=WAIT) as page:
        health = json.load(page)
    check(health["status"] == "degraded" or not health["problems"], health)
    return health["problems"]


def offsets_of(topic, offset, partitions=1, metadata=""):
    return each_partition([topic], partitions, offset=offset, leader_epoch=-1, metadata=metadata)


@pytest.mark.seconds(20)
def test_below_the_minimum_isr(test):
    # The killed follower must stay in the ISR until two requests have been appended.
    with Cluster(test, [WEIR, WEIR], properties=ONE_PARTITION, budget_mib=32, controller_properties={"broker.session.timeout.ms": 9000}) as cluster:
        create_internal_topics(cluster)
        cluster.alter(OFFSETS, {"min.insync.replicas": 2})
        one, two = cluster[1], cluster[2]
        for internal in (OFFSETS, TRANSACTIONS):
            lead(cluster, internal, one)
        topic = cluster.create_topic([[1]])
        for group in ("busy", "quiet"):
            equal(settled(lambda group=group: ask(one, lambda it: it.commit(group, topic, 0, 5)), "OffsetCommit"), 0, "OffsetCommit")
        producer = Producer(one, "p")
        producer.write_to(one, topic, b"open")

        two.kill()
        sizes, committing = [one.segments(it)[-1].stat().st_size for it in (OFFSETS, TRANSACTIONS)], one.wire()
        committing.send("OffsetCommit", group="busy", generation=-1, member="", topics=offsets_of(topic, 6))
        producer.wire.send("EndTxn", **producer.who, commit=True)
        for internal, size in zip((OFFSETS, TRANSACTIONS), sizes, strict=True):
            wait_until(lambda it=internal, size=size: one.segments(it)[-1].stat().st_size > size, f"the append to {internal}")
        equal(errors_in(committing.receive("OffsetCommit")), [NOT_AVAILABLE], "the commit that was in flight")
        equal(producer.wire.receive("EndTxn")["error"], NOT_AVAILABLE, "the EndTxn that was in flight")

        def check_served(when):
            for group in ("busy", "quiet"):
                wait_until(lambda group=group: ask(one, lambda it: it.committed(group, topic, 0)) == (0, 5), f"the offset of {group} {when}")
            equal(stable_offset(one, "quiet", topic), (0, 5), f"the stable offset {when}")
            wait_until(lambda: open_transactions(one) == 1, f"the open transaction {when}")
            wait_until(lambda: all("min.insync.replicas" in problems(one).get(f"{kind}_coordinator", "") for kind in ("group", "transaction")),
                       f"the reasons in /health {when}")

        def open_transactions(node):
            return float(node.metrics()['weir_transactional_ids{state="Ongoing"}'])

        check_served("after the timeout")
        before = one.metrics()[GROUP_BYTES]
        for _ in range(100):
            equal(committing.commit("busy", topic, 0, 7), NOT_AVAILABLE, "a commit behind the one that is not replicated")
        equal(one.metrics()[GROUP_BYTES], before, "group state after refused commits")
        one.stop()
        one.start()
        check_served("after a restart")
        equal(stable_offset(one, "busy", topic)[0], UNSTABLE_OFFSET_COMMIT, "the stable offset of the group with an uncommitted record")
        two.start()
        wait_until(lambda: stable_offset(one, "busy", topic) == (0, 6), "the commit, once it is replicated")
        producer.move_to(one)
        producer.finish(True)
        wait_until(lambda: not problems(one), "/health without problems")
        test.prove("requests in flight fail, committed state is served and nothing else, also after a restart; /health has the reason")


@pytest.mark.seconds(20)
def test_groups_that_a_broker_would_inherit(test):
    with Cluster(test, [WEIR, WEIR], properties={"offsets.topic.num.partitions": 2}, budget_mib=32, short_sessions=True) as cluster:
        one, two = cluster[1], cluster[2]
        wait_until(lambda: ask(one, lambda it: it.find_coordinator("g") == 0), "a group coordinator")
        cluster.wait_in_sync(OFFSETS)
        for index in (0, 1):
            if cluster.wait_partition(OFFSETS, index)["leader"] != index + 1:
                cluster.move_leader(OFFSETS, index, index + 1)
        topic = cluster.create_topic([[1]] * 8)

        def coordinator(group):
            """A hash's parity is that of the sum of its characters."""
            return cluster[1 + sum(group.encode()) % 2]

        def create(numbers):
            """Groups of about 37 kB."""
            for group in (f"g{n}" for n in numbers):
                def commit(client, group=group):
                    topics = offsets_of(topic, 1, 8, "m" * 4000)
                    return not errors_in(client.call("OffsetCommit", group=group, generation=-1, member="", topics=topics))
                wait_until(lambda group=group: ask(coordinator(group), commit), f"the commit of {group}")

        # More than one broker would admit, and less than it can inherit.
        create(range(260))
        two.stop()
        for n in range(260):
            wait_until(lambda n=n: ask(one, lambda it: it.committed(f"g{n}", topic, 7)) == (0, 1), f"the offset of g{n} after the failover")
        check(not one.said("could not hold"), one.tail())
        two.start()
        cluster.move_leader(OFFSETS, 1, 2)

        create(range(260, 360))
        for node, other in ((one, two), (two, one)):
            wait_until(lambda node=node, other=other: f"if broker {other.id} stops" in problems(node).get("coordinator_failover", ""),
                       f"the warning of {node}")
            node.said_soon("could not hold", "memory.budget.bytes")
        for n in range(160, 360):
            ask(coordinator(f"g{n}"), lambda it, n=n: it.call("DeleteGroups", groups=[f"g{n}"]))
        wait_until(lambda: not problems(one) and not problems(two), "/health without problems")
        test.prove(f"a broker inherits more groups than it would admit, and warns beforehand of those it could not hold; {cluster.peaks()}")


@pytest.mark.seconds(15)
def test_idle_ids_yield_to_inherited_groups_below_the_minimum_isr(test):
    with Cluster(test, [WEIR, WEIR], properties=ONE_PARTITION, budget_mib=32, short_sessions=True) as cluster:
        create_internal_topics(cluster)
        cluster.alter(TRANSACTIONS, {"min.insync.replicas": 2})
        one, two = cluster[1], cluster[2]
        lead(cluster, TRANSACTIONS, one)
        lead(cluster, OFFSETS, two)
        topic, ids, groups = cluster.create_topic([[1]] * 8), one.wire(), two.wire()
        for n in range(400):
            wait_until(lambda n=n: not ids.call("InitProducerId", transactional_id=f"{n:020000}", timeout_ms=1000)["error"], f"id {n}")
        fields = {"generation": -1, "member": "", "topics": offsets_of(topic, 1, 8, "m" * 4000)}
        for n in range(180):
            wait_until(lambda n=n: not errors_in(groups.call("OffsetCommit", group=f"g{n}", **fields)), f"the commit of g{n}")
        before = float(one.metrics()["weir_transaction_state_bytes"])
        two.stop()
        for n in range(180):
            wait_until(lambda n=n: ask(one, lambda it: it.committed(f"g{n}", topic, 7)) == (0, 1), f"the offset of g{n} after the failover")
        check(float(one.metrics()["weir_transaction_state_bytes"]) < before, "the groups did not need the memory of the ids", before)
        test.prove("a partition that cannot write tombstones drops idle ids for the groups that its broker inherits")
