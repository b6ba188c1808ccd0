"""The same generated requests go to weir and to Kafka 4.4.0 with its default features, and the responses are compared."""

import base64
import hmac
import random

import pytest

from weirtest import batches, brokers, jvm, logins
from weirtest import session as transactional
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection
from weirtest.sharing import ACCEPT, ENABLED, REJECT, RELEASE, RENEW, Session, StreamsMember, acquired, configure, start_at
from weirtest.weir import Weir

pytestmark = pytest.mark.jvm
PROPERTIES = {
    **ENABLED, "offsets.topic.num.partitions": 1, "share.coordinator.state.topic.num.partitions": 1, "delegation.token.secret.key": logins.CANARY,
    "group.share.record.lock.duration.ms": 60_000, "group.streams.initial.rebalance.delay.ms": 0, "group.streams.num.standby.replicas": 1,
    **{f"group.{kind}.{name}": value for kind in ("share", "streams")
       for name, value in (("assignment.interval.ms", 0), ("assignor.offload.enable", "false"))}}
# docs/reference/limits.md lists these APIs, which only a cluster member advertises.
MISSING_APIS = {80, 81, 94}


def without(value, *names):
    if isinstance(value, dict):
        return {name: without(it, *names) for name, it in value.items() if name not in (*names, "error_message", "topic_id")}
    return sorted((without(it, *names) for it in value), key=repr) if isinstance(value, list) else value


def deliveries(server, client, chance):
    """Records are released once at most: Kafka's smaller portions of later deliveries depend on its in-flight batches."""
    end = 0
    while end < 400:
        count = chance.randint(1, 9)
        equal(client.produce("t1", 0, batches.build([b"x"] * count)), (0, end), "Produce")
        end += count
    start_at(client, "queue", "t1", {0: 3})
    sessions, held = [Session(server.bootstrap, "queue", name, client.topics()["t1"][0]) for name in "ab"], [{}, {}]
    for step in range(60):
        session, own = sessions[step % 2], held[step % 2]
        own |= acquired(session.take(max_records=chance.randint(1, 6), share_acquire_mode=1))
        yield "acquired", dict(own)
        sent = [(offset, offset, [chance.choice([ACCEPT, REJECT, RENEW, RELEASE if count == 1 else ACCEPT])]) for (_, offset), count in sorted(own.items())]
        if step and chance.random() < 0.2:
            yield "of another member", sessions[1 - step % 2].acknowledge({0: sent}, is_renew_ack=True)
        yield "acknowledged", session.acknowledge({0: sent}, is_renew_ack=True)
        held[step % 2] = {(0, offset): own[0, offset] for offset, _, kinds in sent if kinds == [RENEW]}
    yield "lag", without(client.ask("DescribeShareGroupOffsets", groups=[{"group_id": "queue", "topics": None}]), "start_offset")
    session.take()
    for invalid in ([(5, 4, [1])], [(5, 7, [1, 1])], [(5, 5, [9])], [(5, 5, [])], [(5, 5, [RENEW])], [(9000, 9000, [1])], [(0, 0, [1])]):
        yield invalid, session.acknowledge({0: invalid}), session.acknowledge({7: invalid})
    for fields in ({"share_session_epoch": 9999}, {"member_id": "nobody"}, {"member_id": ""}, {"group_id": None}, {"is_renew_ack": True}):
        yield fields, session.fetch(**fields)["error_code"]


def share_state(server, client, chance):
    def ask(api, **partition):
        return without(client.ask(api, group_id="state", topics=[{"topic_id": topic, "partitions": [partition]}]))
    topic, start = client.topics()["t1"][0], 0
    yield ask("ReadShareGroupState")["results"][0]["partitions"][0]["error_code"], ask("WriteShareGroupState"), ask("ReadShareGroupStateSummary")
    yield ask("InitializeShareGroupState", state_epoch=3), ask("InitializeShareGroupState", state_epoch=2), ask("DeleteShareGroupState", partition=9)
    for step in range(40):
        state = ask("ReadShareGroupState", leader_epoch=1 + step // 5)["results"][0]["partitions"][0]
        yield state["start_offset"], {offset: (it["delivery_state"], it["delivery_count"]) for it in state["state_batches"]
                                      for offset in range(it["first_offset"], it["last_offset"] + 1)}
        start += chance.randrange(3)
        spans = [{"first_offset": (first := start + chance.randrange(20)), "last_offset": first + chance.randrange(8),
                  "delivery_state": chance.choice([0, 2, 3, 4]), "delivery_count": chance.randint(1, 3)} for _ in range(3)]
        yield ask("WriteShareGroupState", state_epoch=chance.choice([2, 3, 3, 3]), leader_epoch=step // 5 + (chance.random() < 0.9),
                  start_offset=chance.choice([start, start, max(start - 3, 0), -1]), state_batches=spans,
                  delivery_complete_count=chance.randrange(20)), ask("ReadShareGroupStateSummary")
    yield (ask("InitializeShareGroupState", state_epoch=-1), ask("ReadShareGroupState", leader_epoch=-1)["results"][0]["partitions"][0]["error_code"],
           ask("WriteShareGroupState", state_epoch=-1, leader_epoch=9), ask("WriteShareGroupState", state_epoch=3, leader_epoch=-1))
    yield ask("DeleteShareGroupState"), ask("ReadShareGroupStateSummary")


def share_members(server, client, chance):
    def beat(**fields):
        return client.ask("ShareGroupHeartbeat", **{"group_id": "members", "member_id": "a", "subscribed_topic_names": ["t3"], **fields})

    def administer():
        yield without(client.ask("ShareGroupDescribe", group_ids=["members", "absent", "offsets"]))
        yield without(client.ask("ListGroups", types_filter=["share"]))
        yield client.commit("members", "t3", 0, 1), client.committed("members", "t3", 0)
        yield without(client.ask("DeleteShareGroupOffsets", group_id="members", topics=[{"topic_name": it} for it in ("t3", "t2", "absent")]))
        yield without(client.ask("DeleteGroups", groups_names=["members"]))
    yield client.commit("offsets", "t3", 0, 1)
    yield without(wait_until(lambda: (it := beat())["assignment"]["topic_partitions"] and it, "an assignment"))
    for fields in ({"member_epoch": 99}, {"member_epoch": -2}, {"member_id": "b", "member_epoch": 1}, {"member_id": "x" * 37}, {"group_id": "offsets"},
                   {"subscribed_topic_names": []}, {"group_id": "absent", "member_epoch": 1}, {"rack_id": " "}):
        yield fields, beat(**fields)["error_code"]
    yield from administer()
    yield beat(member_epoch=-1)
    yield from administer()
    yield from administer()


def topologies(server, client, chance):
    def settled(response):
        """Neither internal topics nor the assignment are outstanding."""
        return not {3, 5} & {it["status_code"] for it in response["status"] or []} and response
    for number in range(12):
        app, parts = f"app{number}", []
        for index in range(chance.randint(1, 3)):
            sources = chance.sample(["t1", "t2", "t3"] + ["absent"] * (number == 0), chance.randint(index == 0, 2))
            upstream = [{"name": f"{app}-r{index - 1}", "partitions": chance.choice([0, 0, 2]) if index == 1 else 0}] if index else []
            together = [{"source_topics": list(range(len(sources))), "repartition_source_topics": [0] * len(upstream)}]
            if index:
                parts[-1]["repartition_sink_topics"] = [upstream[0]["name"]]
            parts.append({"subtopology_id": str(index), "source_topics": sources, "repartition_source_topics": upstream,
                          "state_changelog_topics": [{"name": f"{app}-c{index}"}] * chance.randrange(2),
                          "copartition_groups": together * (bool(sources) and chance.random() < 0.4)})
        member = StreamsMember(app, "a", parts)
        response = wait_until(lambda it=member: settled(it.beat(client)), "topics")
        yield parts, response["error_code"], [it["status_code"] for it in response["status"]], member.tasks()
        yield without(client.ask("StreamsGroupDescribe", group_ids=[app]), "group_epoch", "assignment_epoch", "member_epoch")


def streams_members(server, client, chance):
    parts = [{"subtopology_id": "0", "source_topics": ["t2"], "state_changelog_topics": [{"name": "t2"}]}]
    configure(client, "tasks", {"streams.heartbeat.interval.ms": 5000})
    a, b, successor = (StreamsMember("tasks", name, parts, instance_id=name[0], process_id=name[0], user_endpoint={"host": name[0], "port": 1})
                       for name in ("a", "b", "b2"))

    def beat(member, **fields):
        response = member.beat(client, **fields)
        return (member.names["member_id"], fields, response["error_code"], member.epoch, len(member.tasks()), len(member.tasks("standby_tasks")),
                [it["status_code"] for it in response["status"] or []])
    yield without(a.beat(client), "endpoint_information_epoch")
    for member in (b, a, b, a, b, a, b, a, successor):
        yield beat(member)
    for fields in ({"member_epoch": 99}, {"member_id": "x"}, {"instance_id": "x"}, {"standby_tasks": None}, {"group_id": "queue"},
                   {"active_tasks": [{"subtopology_id": "0", "partitions": [9]}]}):
        yield beat(a, **fields)
    yield beat(StreamsMember("tasks", "c", [{"subtopology_id": "0", "source_topics": ["t3"]}]))
    yield beat(b, member_epoch=-2), beat(successor), beat(a, member_epoch=-1, shutdown_application=True), beat(successor)


def tokens(server, client, chance):
    def log_in(user):
        connection = Connection(server.secured)
        connection.call("SaslHandshakeV1", mechanism="PLAIN")
        equal(connection.call("SaslAuthenticateV1", bytes=f"\0{user}\0{logins.PASSWORD}")["error"], 0, "the login")
        return connection
    alice, bob = log_in("alice"), log_in("bob")
    token = alice.ask("CreateDelegationToken", max_lifetime_ms=100_000_000)
    yield token["principal_name"], [token[f"{it}_timestamp_ms"] - token["issue_timestamp_ms"] for it in ("expiry", "max")]
    yield token["hmac"] == hmac.digest(logins.CANARY.encode(), token["token_id"].encode(), "sha512")
    yield alice.ask("CreateDelegationToken", renewers=[{"principal_type": "Group", "principal_name": "x"}])
    described = wait_until(lambda: alice.ask("DescribeDelegationToken", owners=None)["tokens"], "the token")
    yield without(described, "hmac", "token_id", "issue_timestamp", "expiry_timestamp", "max_timestamp"), described[0]["hmac"] == token["hmac"]
    yield logins.token_login(Connection(server.secured), token["token_id"], "wrong")
    password, holder = base64.b64encode(token["hmac"]).decode(), Connection(server.secured)
    yield logins.token_login(holder, token["token_id"], password)
    for user in (client, holder):
        yield user.ask("CreateDelegationToken")["error_code"], user.ask("DescribeDelegationToken")["error_code"]
    for user in (client, holder, bob, alice):
        for secret in (b"unknown", token["hmac"]):
            yield (user.ask("RenewDelegationToken", hmac=secret)["error_code"],
                   user.ask("ExpireDelegationToken", hmac=secret, expiry_time_period_ms=-1)["error_code"])
    wait_until(lambda: not alice.ask("DescribeDelegationToken", owners=None)["tokens"], "the token's removal")
    yield logins.token_login(Connection(server.secured), token["token_id"], password)


@pytest.mark.seconds(25)
def test_responses_are_kafkas(test):
    results, versions = [], []
    for start in (lambda it: it.weir(PROPERTIES), lambda it: it.kafka("4.4.0", PROPERTIES)):
        server = start(secured := logins.Secured(test))
        server.secured, client = secured.address.replace("localhost", "127.0.0.1"), Connection(server.bootstrap)
        for count in (1, 2, 3):
            equal(client.create_topic(f"t{count}", count), 0, "CreateTopics")
        wait_until(lambda it=client: it.offset_for("t3", 2, -1)[0] == 0, "the leaders")
        listed = client.ask("ApiVersions", client_software_name="test", client_software_version="1")["api_keys"]
        versions.append({it["api_key"]: range(it["min_version"], it["max_version"] + 1) for it in listed})
        results.append({(scene.__name__, step): it for scene in (deliveries, share_state, share_members, topologies, streams_members, tokens)
                        for step, it in enumerate(scene(server, client, random.Random(test.seed)))})
    weir, kafka = results
    different = {}
    for key in (key for key in kafka if weir.get(key) != kafka[key]):
        different.setdefault(key[0], []).append(f"{key}\n  Kafka {kafka[key]}\n  weir  {weir.get(key)}")
    check(not different, "\n".join(line for lines in different.values() for line in lines[:3]))
    equal({key: theirs for key, theirs in versions[1].items() if not set(theirs) <= set(versions[0].get(key, ()))}.keys(), MISSING_APIS,
          "the APIs of which Kafka has further versions")
    test.prove(f"seed {test.seed}: {len(kafka)} results are equal, and weir has every version of {len(versions[1]) - len(MISSING_APIS)} APIs")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_kafka_loads_a_share_group_whose_name_had_aborted_offsets(test):
    def join(server):
        return Connection(server.bootstrap).ask("ShareGroupHeartbeat", group_id="g", member_id="m", subscribed_topic_names=["t"])["error_code"]
    server = Weir(test, overrides=PROPERTIES)
    equal(server.wire().create_topic("t", 1), 0, "CreateTopics")
    transaction = transactional.Session(server, "p")
    transaction.commit_offset("g", "t", 0)
    equal(join(server), 69, "a share member while the offset is pending")
    equal(transaction.end(commit=False), 0, "the abort")
    equal(server.stop(), 0, "weir's exit code")
    server.start()
    wait_until(lambda: join(server) == 0, "the share group")
    equal(server.stop(), 0, "weir's exit code")
    kafka = brokers.Broker("kafka-4.4.0", test.scratch / "kafka", PROPERTIES | {"log.dirs": str(server.data)}, java_options=jvm.quick("4.4.0"))
    wait_until(lambda: join(kafka) == 0, "the group on Kafka")
    test.prove("the classic group that Kafka makes of the aborted offset has a tombstone")
