"""The commands of the README and of the guides work, and print what the pages show.

The pages' addresses are replaced with free ports. A command that builds weir or is a script of Kafka has a stand-in."""

import os
import re
import subprocess
import textwrap

import pytest

from weirtest import brokers, server_log
from weirtest.cluster import JVM, WEIR, Cluster
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir, fill, read_all

GUIDE = brokers.ROOT / "docs" / "guide"
CARGO_RUN = "cargo xtask run "
# The test runs within the first one, on a binary that is built and on the path already.
NOT_RUN = ("cargo xtask test", "export PATH=$PWD/target/quick:$PATH")


def blocks(text):
    """(language, content) for each code block, also within a numbered step."""
    found = re.findall(r"^ *```(\w+)\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL)
    return [(kind, textwrap.dedent(block)) for kind, block in found]


def commands(kind, block):
    """(command, the lines of its output) for each command of a block."""
    if kind == "sh":
        return [(line.partition("  #")[0].strip(), []) for line in block.splitlines()]
    return [(lines[0], lines[1:]) for lines in map(str.splitlines, re.split(r"(?m)^\$ ", block)[1:])] if kind == "console" else []


def compare(command, shown, output):
    """The shown lines must occur in this order. Numbers and spacing may differ, and `…` stands for any text."""
    rest = iter(output.splitlines())
    for line in filter(str.strip, shown):
        if line.strip() != "…":
            pattern = re.sub(r"\d+", r"\\d+", r"\s+".join(map(re.escape, line.split()))).replace("…", ".*")
            check(any(re.fullmatch(pattern, it.strip()) for it in rest), f"`{command}` does not print {line!r}:\n{output}")


class Terminal:
    """Runs the commands of a page in one directory. `addresses` maps those of the page to the real ones."""

    def __init__(self, test, directory, addresses, variables=None):
        self.directory, self.addresses, self.server, self.count = directory, addresses, None, 0
        self.log = directory / "server.log"
        (path := test.scratch / "bin").mkdir(exist_ok=True)
        if not (path / "weir").exists():
            (path / "weir").symlink_to(brokers.BINARY)
        self.environment = {**os.environ, "PATH": f"{path}:{os.environ['PATH']}", **(variables or {})}

    def follow(self, text):
        for shown, real in self.addresses.items():
            text = text.replace(shown, real)
        for kind, block in blocks(text):
            if kind == "properties":
                self.configure(block)
            for command, shown in commands(kind, block):
                if command not in NOT_RUN:
                    output = self.run(command.replace(CARGO_RUN, "weir "))
                    print(f"$ {command}\n{output}")
                    compare(command, shown, output)
                    self.count += 1

    def configure(self, block):
        """The block's first line is a comment with the name of its file."""
        (self.directory / block.split()[1]).write_text(block)

    def run(self, command):
        if command.startswith("weir server"):
            return self.start(command)
        done = subprocess.run(["bash", "-o", "pipefail", "-c", command], cwd=self.directory, env=self.environment, text=True, check=False,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=2 * WAIT)
        equal(done.returncode, 0, f"the exit code of `{command}`, which printed:\n{done.stdout}\n")
        return done.stdout

    def start(self, command):
        self.stop()
        with open(self.log, "wb") as log:
            self.server = subprocess.Popen([*brokers.DIE_WITH_PARENT, *command.split()], cwd=self.directory, env=self.environment,
                                           stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(lambda: self.server.poll() is not None or ": started " in self.log.read_text(), f"`{command}` has started")
        check(self.server.poll() is None, f"`{command}` has exited:", self.log.read_text())
        return self.log.read_text()

    def stop(self):
        if self.server:
            self.server.terminate()
            equal(self.server.wait(WAIT), 0, "the server's exit code")
            equal(server_log.problems(self.log.read_text()), [], "errors in the server's log")


class BrokerHost(Terminal):
    """The terminal on the host of one broker of a cluster."""

    def __init__(self, test, cluster, node):
        other = next(it for it in cluster.brokers.values() if it is not node)
        super().__init__(test, node.dir, {"broker-1:9092": node.bootstrap, "broker-2:9092": other.bootstrap,
                                          "localhost:9404": node.http, "127.0.0.1:9404": node.http})
        self.node = node

    def configure(self, block):
        self.node.properties |= dict(line.split("=") for line in block.splitlines())
        self.node.write_properties()

    def run(self, command):
        starts = {"weir server server.properties": WEIR, "kafka-server-start.sh -daemon server.properties": JVM}
        if command in ("kafka-server-stop.sh", "kill $WEIR_PID"):
            self.node.stop()
            return ""
        if command in starts:
            self.node.swap(starts[command])
            if self.node.kind == WEIR:
                self.node.said_soon(": started ")
            return self.node.log.read_text()
        return super().run(command)


def sections(page):
    return dict(part.split("\n", 1) for part in page.read_text("utf-8").split("\n## ")[1:])


@pytest.mark.parametrize("page", [brokers.ROOT / "README.md", GUIDE / "get-started.md"], ids=["readme", "get_started"])
def test_first_steps(test, page):
    address = f"127.0.0.1:{brokers.free_port()}"
    terminal = Terminal(test, test.scratch, {"127.0.0.1:9092": address, "localhost:9092": address}, {
        "WEIR_BOOTSTRAP_SERVER": address, "KAFKA_LISTENERS": f"PLAINTEXT://{address}", "KAFKA_HTTP_LISTENER": "", "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"})
    terminal.follow(page.read_text("utf-8"))
    check(terminal.server and terminal.count >= 3, "the page starts no server, or has too few commands")
    terminal.stop()
    test.prove(f"the {terminal.count} commands of {page.name} work")


@pytest.mark.external
def test_securing_a_broker(test):
    terminal = Terminal(test, test.scratch, {"localhost:9093": f"localhost:{brokers.free_port()}"}, {
        "KAFKA_HTTP_LISTENER": "", "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"})
    terminal.follow((GUIDE / "secure.md").read_text("utf-8"))
    check(terminal.server, "the page starts no server")
    terminal.stop()
    test.prove(f"the {terminal.count} commands of secure.md set up TLS, SCRAM and ACLs")


@pytest.mark.jvm
@pytest.mark.seconds(30)
def test_migration_and_rollback(test):
    """The short form has one JVM broker beside two that were swapped before."""
    steps = sections(GUIDE / "migrate.md")
    with Cluster(test, [JVM, JVM, JVM] if test.full else [JVM, WEIR, WEIR], short_sessions=True) as cluster:
        topic = cluster.create_topic(cluster.spread(3), {"min.insync.replicas": 2})
        written = fill(cluster, topic, 100)
        hosts = [BrokerHost(test, cluster, node) for node in cluster.brokers.values() if node.kind == JVM]
        for kind, titles in ((WEIR, ["1. Check", "2. Swap", "3. Verify"]), (JVM, ["Roll back"])):
            for host in hosts:
                host.follow("".join(steps[title] for title in titles))
                equal(host.node.kind, kind, f"the software of {host.node}")
            written += fill(cluster, topic, 100, first=len(written))
            equal(read_all(cluster, topic), written, f"the records after the swap to {kind}")
    test.prove(f"the guide's commands took {len(hosts)} of 3 brokers to weir and back, and all {len(written)} records are kept")


def test_lowering_the_features_for_kafka_3_9(test):
    server = Weir(test, overrides={"log.dirs.format.release": "4.0"})
    terminal = Terminal(test, test.scratch, {"localhost:9092": server.bootstrap})
    terminal.follow(sections(GUIDE / "migrate.md")["Going back to Kafka 3.9"])
    rows = [line.split() for line in terminal.run(f"weir features -b {server.bootstrap} --describe").splitlines()[1:]]
    equal({name: level for name, level, *_ in rows if level != "0"}, {"metadata.version": "21"}, "the levels above 0")
    test.prove("the guide's command leaves the feature levels of Kafka 3.9")
