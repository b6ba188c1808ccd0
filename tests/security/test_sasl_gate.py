"""What a SASL listener does before, during and after a login, seen with raw frames."""

import struct
import time

import pytest

from weirtest import frames, measure
from weirtest.certificates import Authority
from weirtest.kit import check, equal, wait_until
from weirtest.logins import METRIC, PASSWORD, SCRAM, Connection, Provider, Secured, base64url, check_no_secret, jaas, scram_final

API_VERSIONS = struct.pack(">hhih", 18, 0, 1, -1)


def versions(connection):
    """{key: (lowest, highest)}"""
    connection.send_frame(API_VERSIONS)
    return {key: (low, high) for key, low, high in struct.iter_unpack(">hhh", connection.read_frame()[10:])}


@pytest.mark.seconds(2)
def test_no_api_responds_before_authentication(test):
    secured = Secured(test)
    server = secured.weir({"connection.failed.authentication.delay.ms": 0})
    equal(server.wire().create_topic("t"), 0, "CreateTopics")
    supported = versions(Connection(secured.address))
    check({0, 17, 36, 51} <= set(supported), supported)
    produce = frames.request("Produce", 1, transactional_id=None, acks=1, timeout_ms=1000,
                             topics=[{"name": "t", "partitions": [{"index": 0, "records": frames.batch([b"x"], 1)}]}])
    requests = [produce, *(struct.pack(">hhih", key, version, 1, -1) + bytes(64)
                           for key in [-1, *range(110)] if key not in (17, 18, 36) for version in supported.get(key, (0,)))]
    stages = [lambda _: None, versions, lambda it: it.call("SaslHandshakeV1", mechanism="PLAIN"),
              lambda it: (it.call("SaslHandshakeV1", mechanism=SCRAM[0]), it.call("SaslAuthenticateV1", bytes="n,,n=alice,r=x"))]
    for number, stage in enumerate(stages):
        for request in requests:
            connection = Connection(secured.address)
            stage(connection)
            connection.send_frame(request)
            check(connection.is_closed(), f"stage {number}: a response to {request[:4].hex()}")
            connection.close()
    connection = Connection(secured.address)
    equal(connection.login(password="wrong")["error"], 58, "a wrong password")
    check(connection.is_closed(), "open after a failure")
    equal(server.wire().offset_for("t", 0, -1), (0, 0), "records")
    connection = Connection(secured.address)
    equal(connection.login()["error"], 0, "a login")
    connection.send_frame(produce)
    connection.read_frame()
    wait_until(lambda: server.wire().offset_for("t", 0, -1) == (0, 1), "the record is synced")
    check(server.log.read_text().count("failed authentication") < len(requests), "the log is not rate-limited")
    test.prove(f"{len(requests)} requests in each of {len(stages)} stages of a login close the connection without a response")


@pytest.mark.seconds(1)
def test_handshakes_and_their_errors(test):
    secured = Secured(test)
    server = secured.weir({"sasl.server.max.receive.size": 4096})
    for mechanism in ("PLAIN", SCRAM[1]):
        for password in (PASSWORD, "wrong"):
            connection = Connection(secured.address)
            equal(connection.call("SaslHandshakeV0", mechanism=mechanism)["error"], 0, "handshake v0")
            if mechanism == "PLAIN":
                connection.send_frame(f"\0alice\0{password}".encode())
            else:
                connection.send_frame(b"n,,n=alice,r=nonce")
                connection.send_frame(scram_final(mechanism, "alice", password, connection.read_frame()))
            if password == PASSWORD:
                equal(connection.read_frame()[:2], b"" if mechanism == "PLAIN" else b"v=", "the last frame")
                equal(connection.topics(), {}, "topics")
            else:
                check(connection.is_closed(), "open after a failure")
    equal(server.metric(METRIC + "successful_authentication_no_reauth_total"), 2, "logins of version 0")
    test.prove("handshake v0: PLAIN and SCRAM in raw frames")

    connection = Connection(secured.address)
    equal(connection.call("SaslHandshakeV1", mechanism="GSSAPI"), {"error": 33, "mechanisms": secured.mechanisms}, "another mechanism")
    check(connection.is_closed(), "open after error 33")
    connection = Connection(secured.address)
    equal([connection.call("SaslHandshakeV1", mechanism="PLAIN")["error"] for _ in range(2)], [0, 34], "two handshakes")
    connection = Connection(secured.address)
    equal(connection.login()["lifetime_ms"], 0, "the lifetime")
    for it in (connection, Connection(server.bootstrap)):
        equal((it.call("SaslHandshakeV1", mechanism="PLAIN")["error"], it.call("SaslAuthenticateV1", bytes="x")["error"]), (34, 34), "out of place")
    for user in ("alice", "nobody"):
        equal(Connection(secured.address).login(SCRAM[0], user, "wrong")["error"], 58, user)
    connection = Connection(secured.address)
    versions(connection)
    connection.send_frame(API_VERSIONS)
    check(connection.is_closed(), "a second ApiVersions")
    test.prove("errors 33, 34 and 58 as in Kafka")

    def is_logged(attempt, *words):
        attempt(Connection(secured.address))
        return server.said(*words)

    def oversized(connection):
        connection.socket.sendall(struct.pack(">i", 4097) + API_VERSIONS)
        check(connection.is_closed(), "an oversized frame")
    wait_until(lambda: is_logged(oversized, "4097", "sasl.server.max.receive.size"), "the limit in the log")
    wait_until(lambda: is_logged(lambda it: it.login(user="x\n ERROR \x1b"), "unknown user", r'"x\n ERROR \u{1b}"'), "the escaped name in the log")
    test.expect_errors("unknown user")
    check_no_secret(server)
    test.prove("the frame limit is logged by its property, and a user name is escaped")


@pytest.mark.seconds(11)
def test_sessions_expire_and_are_renewed(test):
    secured = Secured(test)
    server = secured.weir({"connections.max.reauth.ms": 200, "listener.name.sasl.scram-sha-512.connections.max.reauth.ms": 600_000,
                           "sasl.server.authentication.timeout.ms": 10_000})
    idle, expired = Connection(secured.address), Connection(secured.address)
    equal(expired.login()["lifetime_ms"], 200, "the lifetime")
    late = Connection(secured.address)
    late.login()
    time.sleep(0.3)
    expired.send_frame(API_VERSIONS)
    check(expired.is_closed(), "a response after the session's end")
    equal(late.login()["error"], 0, "a late re-authentication")
    for mechanism, user in (("PLAIN", "bob"), (SCRAM[0], "alice")):
        connection = Connection(secured.address)
        connection.login()
        equal(connection.login(mechanism, user)["error"], 58, f"a change to {user} with {mechanism}")
    connection = Connection(secured.address)
    equal([connection.login(SCRAM[1])["lifetime_ms"] for _ in range(2)], [600_000] * 2, "the mechanism's own lifetime")
    equal(connection.topics(), {}, "topics")
    counts = [server.metric(METRIC + name) for name in ("expired_connections_killed_count", "successful_reauthentication_total", "failed_reauthentication_total")]
    equal(counts, [1, 2, 2], "expired, renewed, refused")
    check(idle.is_closed(), "a connection without a login")
    server.said_soon("sasl.server.authentication.timeout.ms")
    test.prove("an expired session closes, a late renewal succeeds, user and mechanism cannot change, a silent peer times out")


@pytest.mark.seconds(4)
@pytest.mark.external
def test_oauth_tokens_and_key_rotation(test):
    authority = Authority(test.scratch)
    provider = Provider(test, authority.issue("provider"))
    secured = Secured(test, provider)
    trust = jaas("OAUTHBEARER", **{"ssl.truststore.type": "PEM", "ssl.truststore.location": authority.certificate})
    server = secured.weir({"connection.failed.authentication.delay.ms": 0, "listener.name.sasl.oauthbearer.sasl.jaas.config": trust})

    def login(token):
        return Connection(secured.address).login("OAUTHBEARER", password=token)
    check(3_000_000 < login(provider.token(groups=[f"group-{n}" for n in range(500)]))["lifetime_ms"] <= 3_600_000, "the token's lifetime")
    header, claims, signature = provider.token().split(".")
    for token in (provider.token(exp=int(time.time()) - 60), provider.token(iss="other"), provider.token(aud="other"), "opaque",
                  provider.token(padding="x" * (64 << 10)),
                  f"{header}.{provider.token(sub='admin').split('.')[1]}.{signature}", base64url(b'{"alg":"none"}') + f".{claims}."):
        equal(login(token)["error"], 58, token)
    equal(provider.key_requests, 1, "requests for keys")
    test.prove("expired, foreign, altered and unsigned tokens are refused; keys come over https from a private authority")

    old = provider.token()
    provider.keys.clear()
    provider.add_key()
    equal(login(provider.token())["error"], 0, "a token of a new key")
    provider.padding = "x" * (256 << 10)
    waiting = [Connection(secured.address) for _ in range(50)]
    for connection in waiting:
        connection.call("SaslHandshakeV1", mechanism="OAUTHBEARER")
    began = time.monotonic()
    for connection in waiting:
        connection.send("SaslAuthenticateV1", bytes=f"n,,\1auth=Bearer {old}\1\1")
    check(all(connection.receive("SaslAuthenticateV1")["bytes"] for connection in waiting), "a token of a withdrawn key")
    check(provider.key_requests <= 3 + time.monotonic() - began, f"{provider.key_requests} requests for keys")
    server.said_soon("larger than 262144 bytes")
    equal(login(provider.token())["error"], 0, "a token after a failed refresh")
    test.prove("a new key is fetched on demand, at most once a second; an oversized key set leaves the old keys in use")


def stall(secured, count, data):
    connections = [Connection(secured.address) for _ in range(count)]
    for connection in connections:
        try:
            connection.socket.sendall(data)
        except OSError:
            continue
    return connections


@pytest.mark.seconds(8)
def test_stalled_logins_at_64_mib(test):
    secured = Secured(test)
    server = secured.weir({"sasl.server.authentication.timeout.ms": 600_000})
    equal(server.wire().create_topic("t"), 0, "CreateTopics")
    early = Connection(secured.address)
    early.login()
    announced = struct.pack(">i", 500_000) + API_VERSIONS
    with measure.Peak(server.pid) as peak:
        flood = []
        for count, data in ((4000, announced), (100, announced + bytes(200_000))):
            flood += stall(secured, count, data)
            late = Connection(secured.address)
            equal(late.login(SCRAM[0])["error"], 0, "a login in the flood")
            for connection in (early, late):
                equal(connection.produce({("t", 0): frames.batch([bytes(20_000)], 1)})["t", 0][0], 0, "Produce in the flood")
    check(peak.peak < 64 << 20, f"{peak.peak} bytes")
    check(0 < server.metric("weir_sasl_logins_in_progress") < 4000 and flood[0].has_ended(), "no login gave way")
    equal(server.health(), 200, "/health")
    for connection in flood:
        connection.close()
    wait_until(lambda: server.metric("weir_sasl_logins_in_progress") == 0, "the end of all logins")
    test.prove(f"4,100 stalled logins: clients log in and produce, with a peak of {peak.peak >> 20} MiB")


@pytest.mark.seconds(3)
def test_stalled_logins_give_up_their_slots(test):
    secured = Secured(test)
    server = secured.weir({"max.connections": 20, "sasl.server.authentication.timeout.ms": 600_000})
    flood = stall(secured, 20, b"\0")
    clients = [Connection(secured.address) for _ in range(10)]
    equal([connection.login()["error"] for connection in clients], [0] * 10, "logins")
    equal(Connection(server.bootstrap).topics(), {}, "topics on the other listener")
    check(flood[0].has_ended(), "the oldest login is still open")
    test.prove("with max.connections taken by stalled logins, clients of both listeners connect")
