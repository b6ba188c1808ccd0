"""Quotas with real clients and raw requests. Only lower bounds of time are checked, which a slow machine cannot break."""

import socket
import time

import pytest

from weirtest import brokers, frames, wire
from weirtest.access import fetch, frame_as, librdkafka, log_in, manage, secured, weir
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import fill

# Nothing expires during a test, and a quota of one per second admits BURST at once.
SLOW = {"quota.window.size.seconds": 600, "controller.quota.window.size.seconds": 600}
BURST = 6000
# Two windows of a second: a client may use one second of its quota at once.
QUICK = {"quota.window.num": 2}


def produce_fields(size):
    return {"transactional_id": None, "acks": 1, "timeout_ms": 60_000,
            "topics": [{"name": "t", "partitions": [{"index": 0, "records": wire.batch([bytes(size)])}]}]}


def throttled(server, quota):
    return int(server.metrics()[f'weir_quota_throttled_total{{quota="{quota}"}}'])


def opened(test, more):
    server = secured(test, {"allow.everyone.if.no.acl.found": "true", **more})
    equal(server.wire().create_topic("t"), 0, "creating the topic")
    return server


@pytest.mark.seconds(15)
def test_clients_are_slowed_down_and_lose_nothing(test):
    from confluent_kafka import Consumer, TopicPartition
    with opened(test, QUICK) as server:
        manage(test, server, "quota --alter --user-defaults --add-config producer_byte_rate=100000,consumer_byte_rate=100000")

        def slowed(what, quota, work):
            began, before = time.monotonic(), throttled(server, quota)
            work()
            took = time.monotonic() - began
            check(took > 1.5 and throttled(server, quota) > before, what, took)
            test.prove(f"{what} took {took:.1f} s for 400 kB at 100 kB/s")

        def consume():
            consumer = Consumer({**librdkafka(server, "alice"), "group.id": "g", "enable.auto.commit": False})
            consumer.assign([TopicPartition("t", 0, 0)])
            equal([consumer.poll(120).offset() for _ in range(40)], list(range(40)), "offsets")
            consumer.close()
        records = ("x" * 10_000 + "\n") * 40
        slowed("librdkafka's producer", "producer_byte_rate", lambda: fill(server, "t", 40, 10_000, one_by_one=True, **librdkafka(server, "alice")))
        slowed("librdkafka's consumer", "consumer_byte_rate", consume)
        slowed("weir produce", "producer_byte_rate", lambda: weir(
            test, server, "produce", "-t", "u", "-X", "max.request.size=20000", user="bob", stdin=records))
        slowed("weir consume", "consumer_byte_rate", lambda: equal(weir(
            test, server, "consume", "-t", "u", "--from-beginning", "--max-messages", "40", user="bob"), records, "records"))
        wait_until(lambda: server.metric("weir_quota_meters") == 0, "the meters to expire", pause=0.5)


@pytest.mark.seconds(5)
@pytest.mark.alone  # A connection is closed after 2 s without a request.
def test_a_muted_connection_is_not_read_and_is_not_idle(test):
    with opened(test, {**QUICK, "connections.max.idle.ms": 2000}) as server:
        manage(test, server, "quota --alter --user alice --add-config producer_byte_rate=10000")
        alice, began = log_in(server, "alice"), time.monotonic()
        delay_ms = alice.call("Produce", **produce_fields(50_000))["throttle_ms"]
        check(4000 <= delay_ms < 4100, delay_ms)
        alice.send("Produce", **produce_fields(10))
        equal(log_in(server, "bob").call("Produce", **produce_fields(50_000))["throttle_ms"], 0, "another user's delay")
        equal(alice.receive("Produce")["topics"][0]["partitions"][0]["error"], 0, "the request that was sent while muted")
        check(time.monotonic() - began >= 4, "it was read before the delay had passed")


def test_a_muted_connection_holds_no_memory(test):
    with opened(test, SLOW) as server:
        manage(test, server, "quota --alter --user alice --add-config producer_byte_rate=1")
        alice = log_in(server, "alice")
        alice.socket.sendall(frame_as("pipelined", frames.request("Produce", 1, **produce_fields(BURST * 2))) * 8)
        alice.socket.recv(1)

        def used():
            values = {name: value for name, value in server.metrics().items() if name.startswith("weir_budget_used_bytes")}
            return [value for name, value in values.items() if any(f'/{it}"' in name for it in ("windows", "receive", "streams", "replies"))]
        wait_until(lambda: used() == ["0"] * 4, lambda: f"no transient memory, not {used()}")
        check(server.wire().offset_for("t", 0, -1)[1] < 8, "pipelined requests were not held back")
        alice.socket.shutdown(socket.SHUT_WR)
        wait_until(lambda: server.wire().offset_for("t", 0, -1) == (0, 8), "what was sent before the close to be appended")


def test_a_fetch_over_quota_is_empty(test):
    with opened(test, SLOW) as server:
        fill(server, "t", 20, 1000, one_by_one=True)
        manage(test, server, "quota --alter --user alice --add-config consumer_byte_rate=1")
        first, second = fetch(log_in(server, "alice"), ["t"]), fetch(log_in(server, "alice"), ["t"], epoch=0)
        equal(len(first["topics"][0]["partitions"][0]["records"]), BURST, "the bytes of records")
        check(0 < first["throttle_ms"] < 100_000, "the delay for the response's other bytes", first["throttle_ms"])
        check(second["throttle_ms"] > 0 and (second["session"], second["topics"]) == (0, []), second)


def test_request_time_is_reported_in_every_response(test):
    with opened(test, SLOW) as server:
        manage(test, server, "quota --alter --user alice --add-config request_percentage=0.000000001")
        partitions = [{"name": "t", "partitions": [{"index": 0, "leader_epoch": -1, "timestamp": -1}]}]
        for api, fields in (("Metadata", {"topics": None, "create": False, "authorized": False}), ("Produce", produce_fields(10)),
                            ("ListOffsets", {"replica": -1, "isolation": 0, "topics": partitions}),
                            ("Heartbeat", {"group": "g", "generation": 1, "member": "m"})):
            equal(log_in(server, "alice").call(api, **fields)["throttle_ms"], 600_000, f"the delay of {api}, which is at most a window")
            equal(log_in(server, "bob").call(api, **fields)["throttle_ms"], 0, f"another user's delay of {api}")


def test_controller_mutations(test):
    with opened(test, SLOW) as server:
        manage(test, server, "quota --alter --user alice --add-config controller_mutation_rate=0.001")
        topics = [{"name": name, "partitions": count, "replication": 1, "assignments": [], "configs": []}
                  for name, count in (("t", 100), ("a", 5), ("b", 5), ("c", 1))]
        response = log_in(server, "alice").call("CreateTopics", topics=topics, timeout_ms=60_000, validate=False)
        equal([topic["error"] for topic in response["topics"]], [36, 0, 0, 89], "errors with a burst of 6.6 partitions")
        check(3_300_000 < response["throttle_ms"] <= 3_400_001, response["throttle_ms"])
        log_in(server, "alice").call("Metadata", topics=[{"id": bytes(16), "name": "auto"}], create=True, authorized=False)
        response = log_in(server, "alice").call("DeleteTopics", names=["a"], timeout_ms=60_000)
        check(response["topics"][0]["error"] == 0 and response["throttle_ms"] > 8_000_000, "an old version is only delayed", response)
        equal(sorted(server.wire().topics()), ["b", "t"], "topics")


def test_connection_rates_of_an_address_and_of_a_listener(test):
    with opened(test, {"quota.window.num": 2, "quota.window.size.seconds": 60, "listener.name.users.max.connection.creation.rate": 2}) as server:
        began = time.monotonic()
        for _ in range(5):
            log_in(server, "alice")
        check(time.monotonic() - began >= 1, "five connections at two a second")
        manage(test, server, "quota --alter --ip-defaults --add-config connection_creation_rate=1")
        served = []
        while False not in served:
            began = time.monotonic()
            served.append(brokers.is_ready(server.bootstrap, WAIT))
            check(len(served) <= 121, "no connection was refused")
        check(len(served) > 60 and time.monotonic() - began >= 0.5, "a refusal came early", served)
        equal(throttled(server, "connection_creation_rate"), served.count(False), "refused connections")


def test_a_listener_has_its_own_connection_limit(test):
    limit = "listener.name.users.max.connections"
    with opened(test, {limit: 1}) as server:
        def is_served():
            try:
                log_in(server, "bob").close()
            except frames.Unanswered:
                return False
            return True
        first = log_in(server, "alice")
        check(not is_served(), "a second connection was served")
        equal(server.wire().alter("1", {limit: 2}, kind=4)[0], 0, "raising the limit over another listener")
        for _ in range(3):
            wait_until(is_served, "the second place to be free")
        first.close()


@pytest.mark.seconds(5)
def test_rotating_client_ids(test):
    with opened(test, SLOW) as server:
        manage(test, server, "quota --alter --client-defaults --add-config producer_byte_rate=1")
        client, frame = server.wire(), frames.request("Produce", 0, **produce_fields(BURST // 2))
        for count in range(20_000):
            client.socket.sendall(frame_as(f"client-{count}", frame))
            if client.receive("Produce")["throttle_ms"]:
                break
        check(1000 < count < 19_999 and server.metric("weir_quota_meters") <= count, count)
        server.said_soon("new clients share one quota")
        test.prove(f"throttled after {count} client ids")


def test_the_quota_command(test):
    with secured(test) as server:
        manage(test, server, "quota --alter --user alice --client-defaults --add-config producer_byte_rate=1024,request_percentage=12.5")
        manage(test, server, "quota --alter --ip ::1 --add-config connection_creation_rate=5")
        alice = {"entity": {"user": "alice", "client-id": None}, "quotas": {"producer_byte_rate": 1024, "request_percentage": 12.5}}
        for flags, code, words in (
                ("--user alice --add-config producer_byte_rate=1MiB", 2, "without a unit"), ("--add-config producer_byte_rate=1", 2, "--user"),
                ("--user alice --client-defaults --add-config producer_byte_rate=1,colour=1", 1, "Invalid configuration key colour"),
                ("--ip example.org --add-config connection_creation_rate=1", 1, "not a valid IP"),
                ("--user alice --delete-config producer_byte_rate", 1, "is not set")):
            got, _, said = weir(test, server, "quota", "--alter", *flags.split(), ok=False)
            check(got == code and words in said, flags, got, said)
        equal(manage(test, server, "quota --describe --user alice"), [alice], "one user's quotas")
        manage(test, server, "quota --alter --ip ::1 --delete-config connection_creation_rate")
        equal(weir(test, server, "quota", "--describe").splitlines()[1].split(), ["alice", "<default>", "-", "producer_byte_rate", "1024"], "a row")
