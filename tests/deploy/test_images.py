"""Both images under podman: arguments, user ids, a read-only root and the health check."""

import pytest

from install.program import contains
from weirtest.kit import equal, wait_until
from weirtest.podman import Podman, Published, image
from weirtest.weir import fill, read_all, topic_of

pytestmark = [pytest.mark.root, pytest.mark.external, pytest.mark.timeout(1800)]
LOCKED_DOWN = ["--read-only", "--read-only-tmpfs=false", "--cap-drop=all", "--security-opt=no-new-privileges"]


@pytest.mark.seconds(30)
@pytest.mark.parametrize("target", [None, "jvm"], ids=["default", "jvm"])
@pytest.mark.parametrize("user", ["54321:54321", pytest.param("100123:0", marks=pytest.mark.full), pytest.param("1000", marks=pytest.mark.full)])
def test_any_user_keeps_records_in_a_volume_under_a_read_only_root(test, target, user):
    options = [image(target), "--user", user, *LOCKED_DOWN, "--publish=9092:9092", "--volume=data:/var/lib/weir"]
    with Podman(test) as podman:
        podman.enter()
        server = Published(9092)
        first = podman.start(*options, arguments=["--override", "memory.budget.bytes=64MiB", "--override=num.partitions=3"])
        podman.wait_healthy(first)
        equal(server.configs()["num.partitions"], "3", "the property of an argument")
        topic = topic_of(test, server)
        written = fill(server, topic, 100)
        equal(podman.stop(first), 0, "the exit code after SIGTERM")

        second = podman.start(*options)
        podman.wait_healthy(second)
        equal(read_all(server, topic), written, "the records in a new container")
        podman("exec", second, "test", "-d", f"/var/lib/weir/weir-data/{topic}-0")
        if target == "jvm":
            # With fs.protected_symlinks, other users may follow a link in a sticky directory only if both have the same owner.
            owners = podman("exec", second, "sh", "-c", "test -d opt/kafka/libs && stat -c %u /var/lib/weir /var/lib/weir/opt")
            equal(owners.split(), ["1000"] * 2, "the owners of the working directory and of its link to /opt")
    test.prove(f"as user {user}, it serves a published port with and without arguments, stops cleanly, and keeps its records")


@pytest.mark.parametrize("target", [None, "jvm"], ids=["default", "jvm"])
def test_commands_run_as_given_and_a_waiting_broker_is_not_healthy(test, target):
    with Podman(test) as podman:
        name = "KAFKA_LISTENER_NAME_A_SCRAM-SHA-256_SASL_JAAS_CONFIG"
        equal(podman("run", "--rm", f"--env={name}=a b", image(target), "printenv", name), "a b\n", "a variable with dashes in its name")
        equal(podman.attempt("run", "--rm", image(target), "sh", "-c", "exit 7").returncode, 7, "the shell's exit code")
        contains(podman("run", "--rm", image(target), "plan", "--override", "memory.budget.bytes=77MiB"), "77")

        node = podman.start(image(target), variables={
            "KAFKA_PROCESS_ROLES": "broker", "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER", "KAFKA_CONTROLLER_QUORUM_VOTERS": "9@localhost:9093"})

        def reports_startup():
            equal(podman.attempt("healthcheck", "run", node).returncode, 1, "the health check's exit code")
            state = podman.inspect(node)["State"]
            return "not ready" in state["Health"]["Log"][-1]["Output"]
        wait_until(reports_startup, "the health check's reason", pause=0.5)
        equal("RUNNING" in podman.logs(node), False, "whether the log has the line that wait strategies look for")
    test.prove("programs and weir's commands keep their arguments, and a broker without a controller is neither healthy nor announced")


def test_the_agent_of_the_jvm_image_attaches_with_its_jre(test):
    script = """sleep 600 | keytool -J-Xlog:class+load:file=/tmp/classes -printcert &
                until grep -qs keytool.Main /tmp/classes; do sleep 0.1; done
                ! command -v jcmd && java -jar /usr/share/weir/weir-agent.jar attach $!"""
    with Podman(test) as podman:
        contains(podman("run", "--rm", image("jvm"), "bash", "-c", script), " attached\n", "cached bytes=")
    test.prove("the image has the agent, which attaches without a JDK and without root")
