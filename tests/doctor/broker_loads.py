"""Clients that fill the heap of Apache Kafka. With `changed`, they behave as the doctor advises and do the same work."""

import contextlib
import functools
import resource
import socket
import ssl
import struct
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from weirtest import batches, frames
from weirtest.brokers import Broker
from weirtest.kit import WAIT, check, equal, wait_until

MIB = 1 << 20


def with_topic(broker: Broker, partitions: int, configs: dict[str, str] | None = None) -> frames.Client:
    """Creates the topic "events"."""
    client = frames.Client(broker.bootstrap)
    topic = {"name": "events", "partitions": partitions, "replication": 1, "assignments": [],
             "configs": [{"name": name, "value": value} for name, value in (configs or {}).items()]}
    equal(client.call("CreateTopics", topics=[topic], timeout_ms=WAIT * 1000, validate=False)["topics"][0]["error"], 0, "CreateTopics")
    waiting = set(range(partitions))
    wait_until(lambda: not waiting.difference_update([it for it in waiting if client.fetch("events", it, 0)[0] == 0]) and not waiting,
               "every partition has a leader", pause=0.5)
    return client


def fetch_of(partitions: int, **fields: int) -> dict[str, Any]:
    each = [{"index": index, "leader_epoch": -1, "offset": 0, "log_start": -1, "max_bytes": 30 * MIB} for index in range(partitions)]
    return {"replica": -1, "max_wait_ms": 0, "min_bytes": 1, "max_bytes": 50 * MIB, "isolation": 0, "session": 0, "epoch": -1,
            "forgotten": [], "rack": "", "topics": [{"name": "events", "partitions": each}], **fields}


def repeat(client: frames.Client, times: int, request: bytes) -> None:
    """Decoding the responses would take longer than the broker takes to write them."""
    client.connect()
    with client.socket.makefile("rb") as responses:
        for _ in range(times):
            client.socket.sendall(struct.pack(">i", len(request)) + request)
            responses.read(struct.unpack(">i", responses.read(4))[0])


def producer_id(client: frames.Client, transactional_id: str | None) -> int:
    def granted() -> dict[str, int] | None:
        response = client.call("InitProducerId", transactional_id=transactional_id, timeout_ms=60_000)
        return None if response["error"] else response
    return wait_until(granted, "a producer id")["id"]


def idle(broker: Broker, changed: bool) -> None:
    with_topic(broker, 1)


def producer_state(broker: Broker, changed: bool) -> None:
    client = with_topic(broker, 50)
    reused = producer_id(client, None)
    for number in range(3000):
        batch = batches.build([b"x"], producer=(reused, 0, number) if changed else (producer_id(client, None), 0, 0))
        results = client.produce({("events", index): batch for index in range(50)})
        check(not any(error for error, _ in results.values()), results)


def group_offsets(broker: Broker, changed: bool) -> None:
    client = with_topic(broker, 50)
    offsets = [{"name": "events", "partitions": [{"index": index, "offset": 0, "leader_epoch": -1, "metadata": "m" * 200} for index in range(50)]}]
    client.call("FindCoordinator", group="report")

    def commit() -> bool:
        response = client.call("OffsetCommit", group="report" if changed else f"report-{uuid.uuid4()}", generation=-1, member="", topics=offsets)
        return not response["topics"][0]["partitions"][0]["error"]
    for _ in range(2500):
        wait_until(commit, "a commit")


def group_members(broker: Broker, changed: bool) -> None:
    """Each retry of JoinGroup adds a member, while the rebalance waits for the first one."""
    client = with_topic(broker, 1)
    client.call("FindCoordinator", group="billing")
    join = {"group": "billing", "session_ms": 1_800_000, "rebalance_ms": 1_800_000, "member": "", "type": "consumer",
            "protocols": [{"name": "range", "metadata": bytes(40_000)}]}
    wait_until(lambda: not client.call("JoinGroup", **join)["error"], "the first member joins")
    for _ in range(2500):
        with contextlib.closing(frames.Client(broker.bootstrap)) as retry:
            retry.call("ListGroups")
            retry.send("JoinGroup", **join)
    client.call("ListGroups")


def transactional_ids(broker: Broker, changed: bool) -> None:
    client = frames.Client(broker.bootstrap)
    client.send("Metadata", topics=[{"id": bytes(16), "name": "__transaction_state"}], create=True, authorized=False)
    client.receive("Metadata")
    for _ in range(6000):
        producer_id(client, f"billing-{'' if changed else uuid.uuid4()}".ljust(8000, "x"))


def fetch_sessions(broker: Broker, changed: bool) -> None:
    repeat(with_topic(broker, 1), 800, frames.request("Fetch", 0, **fetch_of(1000, epoch=0)))


def fetch_purgatory(broker: Broker, changed: bool) -> None:
    repeat(with_topic(broker, 200), 1100, frames.request("Fetch", 0, **fetch_of(200, max_wait_ms=5)))


def large_requests(broker: Broker, changed: bool) -> None:
    with_topic(broker, 8)
    partitions = [{"index": index, "records": batches.build([bytes(1000)] * 900)} for index in range(8)]
    request = frames.request("Produce", 0, transactional_id=None, acks=1, timeout_ms=60_000, topics=[{"name": "events", "partitions": partitions}])

    def send_slowly(_: int) -> None:
        client = frames.Client(broker.bootstrap)
        client.connect()
        client.socket.sendall(struct.pack(">i", len(request)))
        for at in range(0, len(request), MIB):
            client.socket.sendall(request[at:at + MIB])
            time.sleep(0.4)
        check(not any(it["error"] for it in client.receive("Produce")["topics"][0]["partitions"]), "a write failed")
    with ThreadPoolExecutor(24) as pool:
        list(pool.map(send_slowly, range(24)))


def remote_reads(broker: Broker, changed: bool) -> None:
    client = with_topic(broker, 1, {"remote.storage.enable": "true", "segment.bytes": str(4 * MIB), "local.retention.bytes": "1"})
    for _ in range(10):
        client.produce({("events", 0): batches.build([bytes(1000)] * 900)})
    wait_until(lambda: not (broker.data / "events-0" / f"{0:020}.log").exists(), "the first segment is only remote", 300)
    readers = [frames.Client(broker.bootstrap) for _ in range(10)]
    for reader in readers:
        reader.send("Fetch", **fetch_of(1, max_wait_ms=60_000))
    # No client reads before the broker has begun to respond to all of them.
    for reader in readers:
        reader.socket.recv(1, socket.MSG_PEEK)
    for reader in readers:
        check(reader.receive("Fetch")["topics"][0]["partitions"][0]["records"], "no remote records")


def mistyped_partitions(broker: Broker, changed: bool) -> None:
    topics = [{"name": "events", "count": 20 if changed else 20_000_000, "assignments": None}]
    equal(with_topic(broker, 1).call("CreatePartitions", topics=topics, timeout_ms=WAIT * 1000, validate=False)["topics"][0]["error"], 0, "the error")


def described_configs(broker: Broker, changed: bool) -> None:
    """Commits for some groups, and then asks for the same settings many times in one request."""
    client = with_topic(broker, 1)
    offsets = [{"name": "events", "partitions": [{"index": 0, "offset": 0, "leader_epoch": -1, "metadata": ""}]}]
    client.call("FindCoordinator", group="report")

    def commit(group: str) -> bool:
        return not client.call("OffsetCommit", group=group, generation=-1, member="", topics=offsets)["topics"][0]["partitions"][0]["error"]
    for number in range(4):
        wait_until(functools.partial(commit, f"report-{number}"), "a commit")
    client.call("DescribeConfigs", resources=[{"type": 4, "name": str(broker.properties["node.id"]), "keys": None}] * 10_000, synonyms=True)


def quota_client_ids(broker: Broker, changed: bool) -> None:
    def text(value: str) -> bytes:
        return struct.pack(">h", len(value)) + value.encode()
    client = with_topic(broker, 1)
    # AlterClientQuotas, for the default client id.
    quotas = b"".join(text(name) + struct.pack(">db", 1e9, 0) for name in ("producer_byte_rate", "request_percentage"))
    repeat(client, 1, struct.pack(">hhihii", 49, 0, 0, -1, 1, 1) + text("client-id") + struct.pack(">hi", -1, 2) + quotas + b"\0")
    topics = [{"name": "events", "partitions": [{"index": 0, "records": batches.build([b"x"])}]}]
    request = frames.request("Produce", 0, transactional_id=None, acks=1, timeout_ms=60_000, topics=topics)
    for _ in range(12_000):
        repeat(client, 1, request.replace(text("tests"), text(f"checkout-{'' if changed else uuid.uuid4()}"), 1))


def tls_connections(broker: Broker, changed: bool) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    client, context = with_topic(broker, 1), ssl.create_default_context(cafile=broker.dir / "ca/ca.crt")
    address = ("127.0.0.1", int(broker.properties["listeners"].rsplit(":", 1)[1]))
    with contextlib.ExitStack() as opened:
        for _ in range(1500):
            # The fix makes the broker refuse connections.
            with contextlib.suppress(OSError):
                opened.enter_context(context.wrap_socket(socket.create_connection(address, WAIT), server_hostname="localhost"))
        equal(client.fetch("events", 0, 0)[0], 0, "the error of an earlier client")
