"""The commands of the Compose examples work, with Docker Compose on podman. The images come from the tests."""

import concurrent.futures
import json

import pytest

from manual.test_commands import Terminal
from weirtest import brokers, server_log
from weirtest.kit import check, equal, wait_until
from weirtest.podman import Podman, image
from weirtest.weir import fill, read_all

COMPOSE = brokers.INTEROP / "compose/bin/docker-compose"
# The gateway of the first network that podman creates.
RESOLVER = "10.89.0.1"


class ComposeTerminal(Terminal):
    """Before `down`, it checks the running containers and uses their published ports."""

    def __init__(self, test, podman, directory, built_image):
        files = [directory / "compose.yaml", test.scratch / "images.json"]
        super().__init__(test, directory, {"docker compose": str(COMPOSE)}, {
            "DOCKER_HOST": podman.serve(), "DOCKER_CONFIG": str(test.scratch), "COMPOSE_FILE": ":".join(map(str, files))})
        self.test, self.podman = test, podman
        self.services = json.loads(test.run(COMPOSE, "--file", files[0], "config", "--format=json"))["services"]
        # A container would otherwise also get public name servers, and wait for them in vain.
        files[1].write_text(json.dumps({"services": {name: {"image": built_image, "dns": [RESOLVER]} for name in self.services}}))

    def run(self, command):
        if command.endswith(" down"):
            self.check_containers()
        if " stop " in command:
            self.pin_gateway()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            output = pool.submit(super().run, command)
            # Without systemd, podman does not run the health checks by itself.
            while concurrent.futures.wait([output], timeout=2).not_done:
                for name in self.running():
                    self.podman.attempt("healthcheck", "run", name)
        if output.exception():
            self.keep_evidence()
        elif " stop " in command:
            self.await_resolver(stopped=command.split()[-1])
        return output.result()

    def pin_gateway(self):
        """podman's bridge borrows a container's MAC address. When that container stops, the others lose the resolver until their ARP entries expire."""
        bridge, = json.loads(self.test.run(*self.podman.command("ip", "-json", "link", "show", "type", "bridge")))
        self.test.run(*self.podman.command("ip", "link", "set", bridge["ifname"], "address", bridge["address"]))

    def keep_evidence(self):
        """A command that cannot reach a node may have failed in that node, or in podman's resolver."""
        for name in self.running():
            (self.test.scratch / f"{name}.log").write_text(self.podman.logs(name))
            print(f"{name} resolves:", self.podman.attempt("exec", name, "getent", "hosts", *self.services).stdout)

    def await_resolver(self, stopped):
        """podman restarts its resolver in the background when a container stops."""
        def resolves(name):
            return self.podman.attempt("exec", self.running()[0], "getent", "hosts", name).returncode == 0
        wait_until(lambda: all(resolves(it) == (it != stopped) for it in self.services), "podman's resolver has restarted")

    def running(self):
        return self.podman("ps", "--format={{.Names}}").split()

    def check_containers(self):
        self.bootstrap = ",".join(f"127.0.0.1:{port['published']}" for it in self.services.values() for port in it["ports"] if port["target"] == 9092)
        equal(fill(self, "orders", 1, first=3)[0][0], 3, "the offset of a record from the host")
        equal(len(read_all(self, "orders")), 4, "the records that the host reads")
        for name in self.running():
            log = self.podman.logs(name)
            equal(server_log.problems(log, self.test.expected_errors), [], f"errors of {name}")
            check("container" not in "".join(it for it in log.splitlines() if " WARN " in it), f"{name} does not fit its limit:\n{log}")


@pytest.mark.root
@pytest.mark.jvm
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("example", "target"), [("single-node", None), pytest.param("cluster", "jvm", marks=pytest.mark.alone)])
def test_compose(test, example, target):
    directory, built_image = brokers.ROOT / "examples" / example, image(target)
    with Podman(test) as podman:
        podman.enter()
        # podman's resolver would forward the name of a stopped container to the host's servers. It has no route to them, and stalls meanwhile.
        (no_servers := test.scratch / "resolv.conf").touch()
        test.run(*podman.command("mount", "--bind", no_servers, "/etc/resolv.conf"))
        terminal = ComposeTerminal(test, podman, directory, built_image)
        builds = [it["build"] for it in terminal.services.values() if "build" in it]
        equal([(it["context"], it.get("target")) for it in builds], [(str(brokers.ROOT), target)], "what Compose would build")
        terminal.follow((directory / "README.md").read_text("utf-8"))
        equal(terminal.running(), [], "the containers after the last command")
    test.prove(f"the {terminal.count} commands of the example {example} work, and so do its published ports")
