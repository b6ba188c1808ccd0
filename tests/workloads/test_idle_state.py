"""State that only time would free locks out neither new transactional ids nor new groups."""

import json
import struct
import subprocess

import pytest

from weirtest import frames
from weirtest.batches import MIB
from weirtest.budgeted import Server, await_coordinator, check_committed, commit, create
from weirtest.kit import check, equal, wait_until
from weirtest.session import INVALID_PRODUCER_ID_MAPPING, Session, is_settled

NOT_AVAILABLE, MEMBER_ID_REQUIRED, PRODUCER_FENCED = 15, 79, 90
PIPELINED = 200
frames.APIS["JoinGroup v4"] = (11, 4, False, *frames.APIS["JoinGroup"][3:])
frames.APIS["ResumeProducerId"] = (22, 4, True, (*frames.APIS["InitProducerId"][3], ("id", "i64"), ("epoch", "i16")),
                                   frames.APIS["InitProducerId"][4])


def pipelined(client, api, requests):
    """The error codes of requests whose response begins with a throttle time and an error code."""
    sent = [frames.request(api, 0, **fields) for fields in requests]
    client.connect()
    client.socket.sendall(b"".join(struct.pack(">i", len(frame)) + frame for frame in sent))
    with client.socket.makefile("rb") as responses:
        return [struct.unpack_from(">h", responses.read(struct.unpack(">i", responses.read(4))[0]), 8)[0] for _ in sent]


def register(client, numbers):
    """New transactional ids, named as Flink's exactly-once sink does. None may be refused."""
    for at in range(0, len(numbers), PIPELINED):
        ids = [{"transactional_id": f"orders-sink-{n % 8}-{n // 8}", "timeout_ms": 900_000} for n in numbers[at:at + PIPELINED]]
        equal(set(pipelined(client, "InitProducerId", ids)), {0}, f"errors of InitProducerId from id {numbers[at]} on")


def await_coordinators(server):
    client = server.wire()
    await_coordinator(client)
    wait_until(lambda: client.call("FindTransactionCoordinator", key="any", type=1)["error"] == 0, "a transaction coordinator")
    wait_until(lambda: server.metrics()['weir_transaction_coordinator_partitions{state="active"}'] == "50", "the ids are loaded", 600)
    return client


def reconnect(server, *sessions):
    client = await_coordinators(server)
    for session in sessions:
        session.wire = server.wire()
    return client


def transact(session, topic):
    session.write(topic, b"x")
    equal(session.end(True), 0, "EndTxn")


@pytest.mark.parametrize("budget, count", [
    pytest.param(32, 40_000, id="40000_in_32_mib", marks=pytest.mark.seconds(10)),
    pytest.param(64, 1_000_000, id="a_million_in_64_mib", marks=[pytest.mark.full, pytest.mark.seconds(120)]),
])
def test_idle_transactional_ids(test, budget, count):
    with Server(test, budget, {"transaction.state.log.num.partitions": 50}) as server:
        client = await_coordinators(server)
        for topic, partitions in (("open", 1), ("steady", 1), ("orders", 64)):
            create(client, topic, partitions)
        oldest, still_open, steady = Session(server, "oldest"), Session(server, "open", 900_000), Session(server, "steady")
        still_open.write("open", b"x")
        transact(steady, "steady")
        steps = range(0, count, count // 100)
        for first in steps:
            transact(steady, "steady")
            register(client, range(first, first + steps.step))
            commit(client, f"group-{first}", ["orders"], 64, first)
        evicted = server.metric("weir_transactional_ids_evicted_total")
        check(evicted > count / 2 and server.said("evicting transactional ids"), evicted)
        equal(oldest.add("steady"), INVALID_PRODUCER_ID_MAPPING, "AddPartitionsToTxn of the oldest id")
        pressure = float(server.metrics()['weir_memory_pressure_ratio{use="groups"}'])
        check(pressure < 0.7, "evictable ids count as memory pressure", pressure)

        server.crash()
        client = reconnect(server, still_open, steady)
        check(not is_settled(server, "open"), "the open transaction has ended")
        equal(still_open.end(True), 0, "EndTxn of the transaction that was open throughout")
        transact(steady, "steady")
        for first in steps:
            check_committed(client, f"group-{first}", ["orders"], 64, first)
        register(client, range(count, count + 1000))
        commit(client, "after", ["orders"], 64, 1)
        test.prove(f"{count:,} ids pass and {evicted:,.0f} are evicted; no id or group is refused, also after kill -9")


@pytest.mark.seconds(10)
def test_more_transactional_ids_in_the_log_than_fit(test):
    """As after a takeover from Kafka. Groups then take the memory of the ids, down to those that are in use."""
    count, properties = 25_000, {"transaction.state.log.num.partitions": 50, "transaction.max.timeout.ms": 900_000}
    with Server(test, 64, properties) as server:
        client = await_coordinators(server)
        create(client, "orders", 64)
        still_open = Session(server, "open")
        still_open.write("orders", b"x")
        register(client, range(count))
        used = server.metric("weir_transaction_state_bytes")
        equal(server.stop(), 0, "the exit code")
        for budget, evicts in ((64, False), (32, True)):
            command = [server.command[0], "plan", "--takeover", server.command[2], "--format", "json"]
            plan = json.loads(subprocess.check_output([*command, "--override", f"memory.budget.bytes={budget * MIB}"]))
            equal("will be evicted" in str(plan["warnings"]), evicts, f"the plan's warning at {budget} MiB")
            check(used < plan["node"]["coordinator_bytes"] < 1.2 * used, used, plan["node"])
        server.start()
    server.stop()
    with Server(test, 32, properties, name="smaller", data=server.data) as server:
        client = reconnect(server, still_open)
        newest = [client.call("InitProducerId", transactional_id=f"orders-sink-{n % 8}-{n // 8}", timeout_ms=1) for n in range(count - 500, count)]
        equal({(it["error"], it["epoch"]) for it in newest}, {(0, 1)}, "the next epoch of the newest ids, which the load must have kept")
        equal(still_open.end(True), 0, "EndTxn")
        client, before = server.wire(), server.metric("weir_transaction_state_bytes")
        offsets = [{"name": "orders", "partitions": [{"index": n, "offset": 1, "leader_epoch": -1, "metadata": "m" * 1000} for n in range(64)]}]
        for n in range(80):
            wait_until(lambda n=n: not any(it["error"] for it in client.call("OffsetCommit", group=f"g{n}", generation=-1, member="", topics=offsets)
                                           ["topics"][0]["partitions"]), f"the commit of group {n}")
        check(server.metric("weir_transaction_state_bytes") < before * 0.75, "the ids did not yield to the groups", before)
        register(client, range(count, count + 1000))
        test.prove(f"the takeover plan estimates {count:,} ids within 20 %; half the budget loads them, and groups displace them")


@pytest.mark.slow
@pytest.mark.seconds(5)
def test_a_fenced_producer_stays_fenced_after_an_eviction(test):
    with Server(test, 32, {"transaction.state.log.num.partitions": 50, "transaction.max.timeout.ms": 1}) as server:
        client = await_coordinators(server)
        create(client, "t")
        zombie, owner = Session(server, "shared", 1), Session(server, "shared", 1)
        ids = ({"transactional_id": f"{n:04000}", "timeout_ms": 1} for n in range(3000))
        equal({client.call("InitProducerId", **fields)["error"] for fields in ids}, {0}, "errors of InitProducerId")
        for _ in range(2):
            equal(zombie.add("t"), INVALID_PRODUCER_ID_MAPPING, "AddPartitionsToTxn")
            equal(zombie.produce("t", b"x"), INVALID_PRODUCER_ID_MAPPING, "Produce")
            equal(zombie.wire.call("ResumeProducerId", **zombie.who, timeout_ms=1)["error"], PRODUCER_FENCED, "InitProducerId with its old epoch")
            server.crash()
            reconnect(server, zombie)
        equal(server.wire().call("ResumeProducerId", **owner.who, timeout_ms=1)["error"], 0, "InitProducerId of the last owner")
        Session(server, "shared", 1).write("t", b"x")
        test.prove("it can neither write nor resume, also after kill -9, and the last owner and a new producer get the id")


@pytest.mark.seconds(5)
def test_groups_leave_memory_to_transactional_ids(test):
    with Server(test, 32, {"transaction.state.log.num.partitions": 50, "transaction.max.timeout.ms": 1}) as server:
        client = await_coordinators(server)
        create(client, "t")
        for n in range(200):
            Session(server, f"idle-{n}", 1).wire.close()
        # Again, because refusals may precede an eviction.
        for attempt in range(3):
            groups = next(n for n in range(10_000) if client.commit(f"{attempt}{n:010000}", "t", 0, 1))
            check(attempt or groups > 100, groups)
            equal(client.call("InitProducerId", transactional_id=f"new-{attempt}", timeout_ms=1)["error"], 0, "InitProducerId")
        ids = [{"transactional_id": f"more-{n}", "timeout_ms": 1} for n in range(PIPELINED)]
        equal(set(pipelined(client, "InitProducerId", ids)), {0}, "errors of InitProducerId")
        equal(server.metric("weir_transactional_ids_evicted_total"), 0, "evicted ids")
        test.prove("groups that fill their budget neither evict a few idle ids nor lock out new ones")


@pytest.mark.seconds(10)
def test_unused_member_ids(test):
    def join(group):
        return {"group": group, "session_ms": 1_800_000, "rebalance_ms": 1000, "member": "", "type": "consumer",
                "protocols": [{"name": "range", "metadata": b""}]}

    with Server(test, 32) as server:
        client = server.wire()
        create(client, "t")
        await_coordinator(client)
        for _ in range(11_000 // PIPELINED):
            pipelined(client, "JoinGroup v4", [join("looping")] * PIPELINED)
        equal(client.call("JoinGroup v4", **join("other"))["error"], MEMBER_ID_REQUIRED, "JoinGroup of another group")
        codes = {client.call("JoinGroup v4", **join(f"{n:030000}"))["error"] for n in range(600)}
        check(codes <= {MEMBER_ID_REQUIRED, NOT_AVAILABLE}, codes)
        wait_until(lambda: client.commit("n" * 31_000, "t", 0, 1) == 0, "a new group, long before the ids' sessions end")
        test.prove("member ids that nobody joins with lock out no group, by their number or by their memory")
