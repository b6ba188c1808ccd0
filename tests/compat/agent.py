"""Lists what programs can rely on in weir-agent.jar, one fact per line: options, exit codes, status lines, the log line and the MBean."""

import re
import struct
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

from agent import oversized
from weirtest import agent, batches, brokers, jvm, wire
from weirtest.kit import WAIT, Test, equal, wait_until
from weirtest.weir import Weir

# In this order, on a broker that was started with the agent.
COMMANDS = ("status PID", "attach PID window=64MiB,requests=1g", "attach PID window=65536,requests=off", "attach PID window=off", "attach PID",
            "detach PID", "attach PID", "attach PID window=1", "attach PID unknown=1", "status", "status 999999999", "--help",
            "attach PID memory=auto", "attach PID memory=64MB", "attach PID memory=64m,heap=8m", "attach PID memory=off", "attach PID memory=1m")
# In this order, in an application that was started with memory=auto.
APPLICATION_COMMANDS = ("attach PID memory=auto", "attach PID memory=8MiB", "status PID", "attach PID memory=off", "detach PID",
                        "attach PID memory=auto,hold=5m", "status PID")


def row_facts(line, prefix="agent"):
    kind = " ".join(it for it in line.split() if "=" not in it)
    for position, (name, value) in enumerate(re.findall(r"(\w+)=(\S*)", line)):
        shape = "a number" if value.isdigit() else "a time" if re.fullmatch(r"[\d-]+T[\d:]+Z", value) else "text"
        yield f"{prefix}: field {position} of '{kind}' is {name}, {shape}"


def command_facts(pid: int, commands: Iterable[str], where: str, jar: Path) -> Iterator[str]:
    for number, command in enumerate(commands):
        done = subprocess.run(["java", *agent.QUICK, "-jar", jar, *command.replace("PID", str(pid)).split()],
                              stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * WAIT, check=False)
        title = f"{where} command {number:02}, {command}"
        yield f"{title}: exit code {done.returncode}"
        for line in done.stdout.splitlines() if "PID" in command else ():
            if line.startswith(" "):
                yield from row_facts(line, where.split()[0])
            else:
                # The size that auto chooses is no promise.
                line = re.sub(r"\d+ bytes", "N bytes", line) if "auto" in command else line
                yield f"{title}: " + re.sub(r"^weir-agent \S+", "weir-agent VERSION", line)


def bean_facts(test):
    name = re.search(r"weir:type=\w+", test.run("javap", "-v", "-p", "-cp", agent.jar(), "weir.agent.core.Bean"))[0]
    getters = re.findall(r"abstract (.*) (?:get|is)(\w+)\(", test.run("javap", "-cp", agent.jar(), "weir.agent.core.AgentMXBean"))
    yield from (f"agent: {name} has {attribute} of {kind}" for kind, attribute in getters)


def limited_facts(broker: brokers.Broker) -> Iterator[str]:
    """The rows that a broker with memory=auto has only after a refusal, and during an upload."""
    agent.run("attach", broker.pid, "memory=auto")
    refused, uploading, request = wire.Wire(broker.bootstrap), wire.Wire(broker.bootstrap), oversized.tags_in_header(10_001)
    refused.socket.sendall(struct.pack(">i", len(request)) + request)
    uploading.socket.sendall(batches.produce_prefix("large", 0, 500_000) + bytes(50_000))
    status = wait_until(lambda: (it := agent.run("status", broker.pid)) and agent.rows(it, "refused") and agent.rows(it, "held") and it, "both rows")
    yield from (fact for line in status.splitlines() if line.startswith(" ") for fact in row_facts(line))


def application_facts(test: Test, jar: Path, where: str) -> Iterator[str]:
    """Kafka's console consumer is the application."""
    server = Weir(test, test.name("application"))
    equal((server.wire().create_topic("read"), server.wire().produce("read", 0, batches.build([b"first"]))[0]), (0, 0), "CreateTopics and Produce")
    consumer = test.spawn(*brokers.java_command("3.9.2", extra=[f"-javaagent:{jar}=memory=auto"]), "org.apache.kafka.tools.consumer.ConsoleConsumer",
                          "--bootstrap-server", server.bootstrap, "--topic", "read", "--partition", 0, "--offset", "earliest")
    equal(consumer.stdout.readline(), "first\n", "the first record")
    yield from command_facts(consumer.pid, APPLICATION_COMMANDS, where, jar)
    consumer.kill()
    server.kill()


def facts(test):
    options = [*jvm.quick("3.9.2"), agent.flag("window=256KiB,requests=1KiB")]
    with brokers.shared("kafka-3.9.2", {}, test.scratch / "kafka", heap="512m", java_options=options) as broker:
        client = wire.Wire(broker.bootstrap)
        equal(client.create_topic("large"), 0, "CreateTopics")
        wait_until(lambda: client.produce("large", 0, wire.batch([bytes(500_000)]))[0] == 0, "a large request")
        yield from row_facts(wait_until(lambda: re.search(r"large request( \w+=\S*)+", broker.log.read_text()), "the log line")[0])
        yield from command_facts(broker.pid, COMMANDS, "agent", agent.jar())
        yield from limited_facts(broker)
    yield from application_facts(test, agent.jar(), "agent in an application,")
    yield from bean_facts(test)
