"""The container image's entry point and health check, run against the real binary but without a container."""

import ctypes
import json
import os
import re
import shutil
import socket

import pytest

from install.program import BINARY, Container, contains, run
from weirtest import brokers
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

PACKAGING = brokers.ROOT / "packaging"
CLONE_NEWNET = 0x40000000
SMALL = "memory.budget.bytes=64MiB"


def image_path(test):
    """A PATH that has weir and the image's scripts."""
    directory = test.scratch / "bin"
    if not directory.exists():
        directory.mkdir()
        (directory / "weir").symlink_to(BINARY)
    return f"{directory}:{PACKAGING}:{os.environ['PATH']}"


def image_command(instruction):
    """The command of an instruction in the Dockerfile."""
    return json.loads(re.search(rf"(?m)^{instruction} .*?(\[.*\])$", (brokers.ROOT / "Dockerfile").read_text())[1])


def run_in_image(test, instruction, *arguments, code=0, variables=None):
    return run(test, *image_command(instruction), *arguments, binary="env", code=code, env={"PATH": image_path(test), **(variables or {})})


def private_network(test):
    """Moves the test into a network that has only loopback, where the image's fixed ports and all interfaces are safe to use."""
    equal(ctypes.CDLL(None).unshare(CLONE_NEWNET), 0, "the result of unshare")
    test.run("ip", "link", "set", "lo", "up")


def accepts(host, port):
    with socket.socket() as client:
        return client.connect_ex((host, port)) == 0


class Image(Weir):
    """A server that the entry point starts, and that is expected on `port`."""

    def __init__(self, test, arguments, variables, port):
        self.entry = ["env", f"PATH={image_path(test)}", *variables, *image_command("ENTRYPOINT"), *arguments]
        self.expected_port = port
        super().__init__(test)

    def launch(self):
        self.command, self.bootstrap, self.http = self.entry, f"127.0.0.1:{self.expected_port}", "127.0.0.1:9404"
        super().launch()


@pytest.mark.root
@pytest.mark.external
@pytest.mark.parametrize(("arguments", "variables", "advertised", "is_open"), [
    ("", "", "localhost:9092", True),
    (f"server --override {SMALL}", "", "localhost:9092", True),
    (f"--override {SMALL} --log-level info --log-format text", "", "localhost:9092", True),
    (f"weir server --override={SMALL}", "", "localhost:9092", True),
    ("--override advertised.listeners=PLAINTEXT://127.0.0.3:9192", "", "127.0.0.3:9192", True),
    (f"--override {SMALL}", "KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.3:9192", "127.0.0.3:9192", True),
    ("--override=listeners=PLAINTEXT://127.0.0.1:9192", "", "127.0.0.1:9192", False),
    (f"--override {SMALL}", "KAFKA_LISTENERS=PLAINTEXT://127.0.0.1:9192", "127.0.0.1:9192", False),
    ("server --log-level info ../server.properties", "", "127.0.0.1:9192", False)])
def test_the_entry_point_opens_the_listeners_unless_the_user_chose_them(test, arguments, variables, advertised, is_open):
    private_network(test)
    (test.scratch / "server.properties").write_text("node.id=1\nlog.dirs=data\nlisteners=PLAINTEXT://127.0.0.1:9192\n")
    port = int(advertised.rpartition(":")[2])
    server = Image(test, arguments.split(), variables.split(), port)
    # A listener on 127.0.0.1 refuses a connection to any other address.
    equal(accepts("127.0.0.2", port), is_open, "whether it listens on all interfaces")
    [broker] = server.wire().call("Metadata", topics=[], create=False, authorized=False)["brokers"]
    equal(f"{broker['host']}:{broker['port']}", advertised, "the advertised address")
    check(not server.said("is not applied"), server.tail())
    run_in_image(test, "HEALTHCHECK")
    equal(server.stop(), 0, "the exit code after SIGTERM")
    test.prove(f"it advertises {advertised}, passes the health check, and gets the container's signals")


def test_the_entry_point_runs_other_commands_as_given(test):
    said = run_in_image(test, "ENTRYPOINT", "sh", "-c", 'echo "$0|${KAFKA_ADVERTISED_LISTENERS-unset}"; exit 7', "a  b", code=7).stdout
    equal(said, "a  b|unset\n", "the shell's output")
    # A program with the name of one of weir's commands must not replace that command.
    (test.scratch / "bin" / "plan").symlink_to("/bin/false")
    for arguments in (["--version"], ["--help"], ["plan", "--override", SMALL]):
        expected = run(test, *arguments, binary=test.scratch / "bin" / "weir").stdout
        for prefix in ([], ["weir"]):
            equal(run_in_image(test, "ENTRYPOINT", *prefix, *arguments).stdout, expected, f"the output of {prefix + arguments}")
    contains(run_in_image(test, "ENTRYPOINT", "sever", code=2).stderr, "unrecognized subcommand")
    contains(run_in_image(test, "ENTRYPOINT", "--override", code=2).stderr, "a value is required")
    test.prove("programs and weir's commands keep their arguments, output and exit codes")


def test_the_health_check_passes_only_while_the_broker_is_ready(test):
    def problem(*arguments, **variables):
        return run_in_image(test, "HEALTHCHECK", *arguments, code=1, variables=variables).stdout

    server = Container(test)
    port = server.http.rpartition(":")[2]
    for address in (server.http, f"0.0.0.0:{port}", f":{port}", f"localhost:{port}"):
        run_in_image(test, "HEALTHCHECK", variables={"KAFKA_HTTP_LISTENER": address})
    run_in_image(test, "HEALTHCHECK", variables={"KAFKA_CFG_HTTP_LISTENER": server.http, "KAFKA_HTTP_LISTENER": ""})
    run_in_image(test, "HEALTHCHECK", server.http)
    contains(problem(KAFKA_HTTP_LISTENER=""), "disable the health check")
    equal(server.stop(), 0, "the exit code")
    contains(problem(server.http), "cannot connect")

    # This broker waits for a controller that never responds.
    with socket.create_server(("127.0.0.1", 0)) as controller:
        server.variables = {
            "KAFKA_PROCESS_ROLES": "broker", "KAFKA_LOG_DIRS": test.scratch / "member", "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "KAFKA_CONTROLLER_QUORUM_VOTERS": f"100@127.0.0.1:{controller.getsockname()[1]}"}
        server.launch()
        wait_until(lambda: server.lives() or accepts("127.0.0.1", int(port)), "the HTTP listener")
        contains(problem(server.http), "not ready", "starting")
        server.kill()
    test.prove("it passes for a serving broker, and gives the reason for a stopped or a starting one")


def test_a_clone_for_windows_has_scripts_that_run(test):
    source = test.scratch / "source"
    shutil.copytree(PACKAGING, source / "packaging", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(brokers.ROOT / ".gitattributes", source)
    for command in ("init -q", "add .", "-c core.autocrlf=true checkout-index --all --prefix=clone/"):
        test.run("git", "-C", source, *command.split())
    files = [it for it in (source / "clone/packaging").rglob("*") if it.is_file()]
    equal((bool(files), [it.name for it in files if b"\r\n" in it.read_bytes()]), (True, []), "whether there are files, and those with CRLF")
    copies = re.findall(r"(?m)^COPY .*/src/packaging.*", (brokers.ROOT / "Dockerfile").read_text())
    check(copies and all("--chmod=755" in it for it in copies), "a script keeps the mode of the clone")
    test.prove(f"{len(files)} files keep their line ends, and the Dockerfile sets the scripts' modes")
