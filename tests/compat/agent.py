"""Lists what programs can rely on in weir-agent.jar, one fact per line: options, exit codes, status lines, the log line and MBeans."""

import re
import subprocess

from weirtest import agent, brokers, jvm, wire
from weirtest.kit import WAIT, equal, wait_until

# In this order, on a broker that was started with the agent.
COMMANDS = ("status PID", "attach PID window=64MiB,requests=1g", "attach PID window=65536,requests=off", "attach PID window=off", "attach PID",
            "detach PID", "attach PID", "attach PID window=1", "attach PID unknown=1", "status", "status 999999999", "--help")


def row_facts(line):
    kind = " ".join(it for it in line.split() if "=" not in it)
    for position, (name, value) in enumerate(re.findall(r"(\w+)=(\S*)", line)):
        shape = "a number" if value.isdigit() else "a time" if re.fullmatch(r"[\d-]+T[\d:]+Z", value) else "text"
        yield f"agent: field {position} of '{kind}' is {name}, {shape}"


def command_facts(pid):
    for number, command in enumerate(COMMANDS):
        done = subprocess.run(["java", *agent.QUICK, "-jar", agent.jar(), *command.replace("PID", str(pid)).split()],
                              stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * WAIT, check=False)
        title = f"agent command {number:02}, {command}"
        yield f"{title}: exit code {done.returncode}"
        for line in done.stdout.splitlines() if "PID" in command else ():
            if line.startswith(" "):
                yield from row_facts(line)
            else:
                yield f"{title}: " + re.sub(r"^weir-agent \S+", "weir-agent VERSION", line)


def bean_facts(test):
    for interface, owner in (("core.AgentMXBean", "core.Bean"), ("consumers.SoftLimitMXBean", "consumers.SoftLimit")):
        name = re.search(r"weir:type=\w+", test.run("javap", "-v", "-p", "-cp", agent.jar(), f"weir.agent.{owner}"))[0]
        getters = re.findall(r"abstract (.*) get(\w+)\(", test.run("javap", "-cp", agent.jar(), f"weir.agent.{interface}"))
        yield from (f"agent: {name} has {attribute} of {kind}" for kind, attribute in getters)


def facts(test):
    options = [*jvm.quick("3.9.2"), agent.flag("window=256KiB,requests=1KiB"), "-Dweir.memory=32MiB"]
    with brokers.shared("kafka-3.9.2", {}, test.scratch / "kafka", heap="512m", java_options=options) as broker:
        client = wire.Wire(broker.bootstrap)
        equal(client.create_topic("large"), 0, "CreateTopics")
        wait_until(lambda: client.produce("large", 0, wire.batch([bytes(500_000)]))[0] == 0, "a large request")
        yield from row_facts(wait_until(lambda: re.search(r"large request( \w+=\S*)+", broker.log.read_text()), "the log line")[0])
        yield from command_facts(broker.pid)
    yield from bean_facts(test)
