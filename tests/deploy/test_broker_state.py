"""/v1/broker-state on http.state.listener, from which Strimzi's operator learns that a broker is recovering."""

import contextlib
import http.client
import json
import socket
import ssl

import pytest

from weirtest import brokers, certificates, wire
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import SLOW_DISK, Weir, preloaded


def ask(port, context=None, path="/v1/broker-state/", method="GET", headers=None):
    """(status, body), or None if there is no response."""
    connection = (http.client.HTTPSConnection("localhost", port, timeout=WAIT, context=context) if context
                  else http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT))
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request(method, path, headers=headers or {})
        response = connection.getresponse()
        return response.status, json.load(response) if response.status == 200 else response.read()
    return None


def state(code, **recovery):
    return 200, {"brokerState": code, **({"recoveryState": recovery} if recovery else {})}


def replication_listener(authority):
    """The properties of an inter-broker listener that requires a certificate of `authority`."""
    port, tls = brokers.free_port(), {**authority.issue("broker").properties(), "ssl.client.auth": "required"}
    return {"listeners": f"REPLICATION://127.0.0.1:{port}", "advertised.listeners": f"REPLICATION://localhost:{port}",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,REPLICATION:SSL",
            "inter.broker.listener.name": "REPLICATION", **{f"listener.name.replication.{name}": value for name, value in tls.items()}}


def client_tls(trusted, issuer):
    context = ssl.create_default_context(cafile=trusted.certificate)
    if issuer:
        context.load_cert_chain(issuer.issue("operator").pem)
    return context


@pytest.mark.parametrize("has_tls", [False, pytest.param(True, marks=pytest.mark.external)])
def test_the_state_follows_recovery_and_shutdown(test, has_tls):
    hold, held, port = test.scratch / "hold", test.scratch / "held", brokers.free_port()
    ports, overrides, tls = (brokers.free_port(), brokers.free_port()), {}, None
    if has_tls:
        authority = certificates.Authority(test.scratch)
        overrides, tls = replication_listener(authority), client_tls(authority, authority)
        overrides["listeners"] += f",PLAINTEXT://127.0.0.1:{ports[0]},CONTROLLER://127.0.0.1:{ports[1]}"
        overrides["advertised.listeners"] += f",PLAINTEXT://127.0.0.1:{ports[0]}"
    server = Weir(test, ports=ports, overrides={"scrub.bytes.per.second": 0, "http.state.listener": f"127.0.0.1:{port}", **overrides},
                  prefix=preloaded(test, SLOW_DISK, HOLD=hold, HELD=held))
    client = server.wire()
    equal(client.create_topic("t", partitions=3, config={"segment.bytes": str(1 << 20)}), 0, "CreateTopics")
    for _ in range(3):
        equal(client.produce("t", 0, wire.batch([b"a" * 600_000]))[0], 0, "Produce")
    equal([ask(port, tls), ask(port, tls, path="/v1/broker-state")], [state(3)] * 2, "the state of a running broker")
    server.kill()
    equal(len(server.segments("t")), 3, "the segments")
    (server.data / "recovery-point-offset-checkpoint").write_text("0\n0\n")

    hold.touch()
    server.launch()
    wait_until(held.exists, "the recovery reads the partition")
    expected = state(2, remainingLogsToRecover=1, remainingSegmentsToRecover=3)
    wait_until(lambda: ask(port, tls) == expected, lambda: f"only the held log remains, not {ask(port, tls)}")
    hold.unlink()
    wait_until(lambda: ask(port, tls) == state(3), "the broker runs")
    server.said_soon("flushed the recovered logs")

    equal(server.wire().produce("t", 0, wire.batch([b"b"])), (0, 3), "Produce")
    held.unlink()
    hold.touch()
    server.process.terminate()
    wait_until(held.exists, "the shutdown syncs the partition")
    equal(ask(port, tls), state(7), "the state during shutdown")
    hold.unlink()
    equal(server.process.wait(WAIT), 0, "the exit code")
    test.prove("state 2 with the remaining logs and segments during a stalled recovery, then 3, then 7")


def test_bad_and_idle_clients_do_not_keep_the_operator_out(test):
    port = brokers.free_port()
    Weir(test, overrides={"http.state.listener": f"127.0.0.1:{port}"})
    equal([ask(port, path=it)[0] for it in ("/", "/metrics", "/v1/broker-states")], [404] * 3, "other paths")
    equal(ask(port, method="DELETE")[0], 404, "another method")
    equal(ask(port, headers={"Authorization": "a" * 4000}), state(3), "a long header")
    # The unread rest of the request may reset the connection before the response is read.
    check(ask(port, headers={"Authorization": "a" * 20_000}) in (None, (431, b"")), "headers above the limit are accepted")
    idle = [socket.create_connection(("127.0.0.1", port), WAIT) for _ in range(20)]
    equal(ask(port), state(3), "the state beside idle connections")
    equal(idle[0].recv(1), b"", "the oldest idle connection")
    for name, address, words in (("taken", f"127.0.0.1:{port}", "cannot listen on http.state.listener"), ("invalid", "8443", "expected host:port")):
        other = Weir(test, name, wait=False, overrides={"http.state.listener": address})
        check(other.process.wait(WAIT) == 1 and other.said(words), other.tail())
    test.prove("only the one route exists; large requests and idle connections are closed; a bad address is refused")


@pytest.mark.external
def test_a_broker_that_waits_for_its_controllers_requires_a_certificate_of_its_cluster(test):
    authority, other = certificates.Authority(test.scratch), certificates.Authority(test.scratch, "other")
    port, operator = brokers.free_port(), client_tls(authority, authority)
    server = Weir(test, wait=False, overrides={
        "process.roles": "broker", "controller.quorum.voters": f"101@127.0.0.1:{brokers.free_port()}",
        "initial.broker.registration.timeout.ms": 600_000, "http.state.listener": f"127.0.0.1:{port}", **replication_listener(authority)})
    wait_until(lambda: ask(port, operator) == state(1), "the state of a starting broker")
    refused = [ask(port, client_tls(authority, None)), ask(port, client_tls(authority, other)), ask(port)]
    equal(refused, [None] * 3, "no certificate, a foreign one, and plaintext")
    server.said_soon("TLS handshake failed", "http.state.listener")
    equal(server.stop(), 0, "the exit code")
    test.prove("state 1 over mutual TLS with the inter-broker listener's stores, before any metadata is read")
