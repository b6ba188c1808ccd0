"""/livez and /readyz through startup, recovery, fencing and shutdown. Memory pressure is in test_alerts.py."""

import concurrent.futures
import json

import pytest

from operate.monitoring import get, probes, total
from weirtest import brokers, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import WAIT, equal, wait_until
from weirtest.weir import SLOW_DISK, Weir, preloaded

READY, STARTING, FENCED, STOPPING = (200, 200, "ready"), (200, 503, "starting"), (200, 503, "fenced"), (200, 503, "stopping")


def wait_for(server, expected):
    wait_until(lambda: probes(server) == expected, lambda: f"the probes say {expected}, not {probes(server)}")


def test_live_and_not_ready_during_recovery_and_shutdown(test):
    hold, held = test.scratch / "hold", test.scratch / "held"
    # The scrubber's reads would be held too.
    server = Weir(test, overrides={"scrub.bytes.per.second": 0}, prefix=preloaded(test, SLOW_DISK, HOLD=hold, HELD=held))
    client = server.wire()
    equal((client.create_topic("t"), client.produce("t", 0, wire.batch([b"a"]))), (0, (0, 0)), "CreateTopics and Produce")
    server.kill()

    hold.touch()
    server.launch()
    wait_until(held.exists, "the recovery reads the partition")
    equal(probes(server), STARTING, "the probes during recovery")
    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        # More than the listener has connections: only some may wait for the broker.
        pending = [pool.submit(get, server.http, "/health") for _ in range(12)]
        wait_until(lambda: sum(it.done() for it in pending) >= 8, "the surplus requests get a response")
        equal({(it.result()[0], json.loads(it.result()[1])["status"]) for it in pending if it.done()}, {(503, "starting")}, "/health")
        equal(probes(server), STARTING, "the probes beside waiting requests")
        hold.unlink()
    wait_for(server, READY)
    server.said_soon("flushed the recovered logs")
    equal(server.wire().produce("t", 0, wire.batch([b"b"])), (0, 1), "Produce once it is ready")
    equal((server.health(), total(server, "weir_ready")), (200, 1), "/health and weir_ready")

    held.unlink()
    hold.touch()
    server.process.terminate()
    wait_until(held.exists, "the shutdown syncs the partition")
    equal((probes(server), server.health()), (STOPPING, 503), "the probes and /health during shutdown")
    hold.unlink()
    equal(server.process.wait(WAIT), 0, "the exit code")
    test.prove("live throughout a stalled recovery and a stalled shutdown; ready only between them")


def test_a_member_without_controllers_is_live_and_not_ready(test):
    port = brokers.free_port()
    server = Weir(test, wait=False, ports=(port, brokers.free_port()), overrides={
        "process.roles": "broker", "listeners": f"PLAINTEXT://127.0.0.1:{port}", "initial.broker.registration.timeout.ms": 600_000,
        "controller.quorum.voters": f"101@127.0.0.1:{brokers.free_port()}"})
    wait_for(server, STARTING)
    equal(server.stop(), 0, "the exit code")
    test.prove("it is live while it waits for a controller, and still stops on SIGTERM")


@pytest.mark.full
@pytest.mark.seconds(30)
@pytest.mark.jvm
def test_a_cluster_member_that_is_fenced_cut_off_and_shut_down(test):
    # Broker 1's heartbeats are rarer than the controller's session timeout, so it is fenced between them.
    rare = {"broker.heartbeat.interval.ms": 8000, "broker.session.timeout.ms": 60_000}
    with Cluster(test, [WEIR, WEIR], overrides={1: rare}, start=False, short_sessions=True) as cluster:
        cluster.start(1)
        for expected in (READY, FENCED, READY):
            wait_for(cluster[1], expected)
        cluster[1].kill()
        node = cluster[2]
        node.start()
        wait_for(node, READY)
        cluster[101].pause()
        wait_until(lambda: total(node, "weir_controller_lost"), "the controller is lost")
        equal(probes(node), READY, "the probes without a controller")
        cluster[101].resume()
        wait_until(lambda: not total(node, "weir_controller_lost") and probes(node) == READY, "the controller is back")
        cluster[101].pause()
        node.process.terminate()
        wait_for(node, STOPPING)
        equal(total(node, "weir_ready"), 0, "weir_ready during the controlled shutdown")
        cluster[101].resume()
        equal(node.process.wait(WAIT), 0, "the exit code")
        node.kill()
        test.prove("live and not ready while fenced and during a controlled shutdown; ready while it serves without a controller")
