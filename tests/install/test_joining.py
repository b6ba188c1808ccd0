"""A node that is meant to join a dynamic quorum is refused, at startup and by the plan."""

import subprocess

import pytest

from install.program import Container, contains, run
from weirtest import brokers
from weirtest.kit import check, equal
from weirtest.weir import files_of


@pytest.mark.seconds(8)
@pytest.mark.jvm
def test_a_joining_node(test):
    ports = [brokers.free_port() for _ in range(3)]
    for version in ("3.9.2", "4.4.0"):
        data, file = test.scratch / version, test.scratch / f"{version}.properties"
        file.write_text(f"process.roles=broker,controller\nnode.id=2\nlog.dirs={data}\ncontroller.listener.names=CONTROLLER\nhttp.listener=\n"
                        f"listeners=PLAINTEXT://127.0.0.1:{ports[0]},CONTROLLER://127.0.0.1:{ports[1]}\n"
                        f"controller.quorum.bootstrap.servers=localhost:{ports[1]}\n")

        def refused(reason, *overrides, file=file):
            contains(run(test, "server", file, *overrides, code=1).stderr, reason, "second cluster")
            contains(run(test, "plan", "--takeover", file, *overrides, code=3).stdout, reason.split()[-1])

        refused(f"names 127.0.0.1:{ports[2]}", "--override", f"controller.quorum.bootstrap.servers=127.0.0.1:{ports[2]}")
        contains(run(test, "plan", file, "--override", f"controller.quorum.bootstrap.servers=127.0.0.1:{ports[2]}").stderr,
                 "cannot join other controllers")
        check(not data.exists(), "a refused startup created the directory")
        subprocess.run([*brokers.java_command(version), "kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", file,
                        "--no-initial-controllers"], capture_output=True, check=True)
        before = files_of(data)
        refused("--no-initial-controllers")
        equal(files_of(data), before, "files after the refusal")
    test.prove("another node as the bootstrap server, and a directory without voters of either release, are refused without a write")


@pytest.mark.seconds(4)
def test_a_single_node_with_another_bootstrap_server(test):
    own, other = (f"127.0.0.1:{brokers.free_port()}" for _ in range(2))
    server = Container(test, {"KAFKA_LOG_DIRS": test.scratch / "single"})
    server.stop()
    listeners = f"PLAINTEXT://{server.bootstrap},CONTROLLER://{own}"
    for variables in ({}, {"KAFKA_LISTENERS": listeners, "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER"}):
        server.variables |= {"KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": other, **variables}
        server.start()
        server.said_soon("WARN", "runs as a cluster of its own")
        server.stop()
    test.prove("a directory with its own quorum restarts with a warning, whatever the bootstrap server")


def test_a_zookeeper_broker_is_told_the_way_to_kraft(test):
    file = test.scratch / "server.properties"
    (test.scratch / "meta.properties").write_text("version=0\nbroker.id=3\n")
    for ensemble in ("zookeeper.invalid:2181/kafka", "localhost:2181"):
        file.write_text(f"broker.id=3\nlog.dirs={test.scratch}\nzookeeper.connect={ensemble}\n")
        contains(run(test, "plan", "--takeover", file, code=3).stdout, "ZooKeeper mode", "zookeeper.metadata.migration.enable=true")
    test.prove("the takeover check lists the steps of the migration")
