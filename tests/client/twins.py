"""Pairs of a stock consumer and weir's, in Java and in Python, which run the same commands at the same time."""

import subprocess
import sys
from pathlib import Path

from weirtest import brokers, java_package, python_package, unreliable
from weirtest.kit import check, equal

PROGRAMS = Path(__file__).with_name("remote")
LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": unreliable.MECHANISM, "sasl.username": unreliable.USER,
         "sasl.password": unreliable.PASSWORD}
DEFAULTS = {"auto.offset.reset": "earliest", "enable.auto.commit": "false", "heartbeat.interval.ms": 300, "session.timeout.ms": 45_000,
            "reconnect.backoff.max.ms": 500}
JAVA, PYTHON = "Java", "Python"


class Twins:
    """Each program has a group of its own. Differences are collected, so that one run shows all of them."""

    def __init__(self, test, cluster, version):
        self.test, self.cluster, self.differences, self.steps, self.episode, self.group = test, cluster, [], 0, "", ""
        self.version = version
        jars = ":".join(str(brokers.INTEROP / "java/clients" / f"{name}.jar") for name in (f"kafka-clients-{version}", "slf4j-api-1.7.36"))
        agent, package = f"-javaagent:{java_package.assemble()}", python_package.assemble(test.scratch / "python")
        test.run("javac", *(f"-J{it}" for it in brokers.QUICK), "-nowarn", "-d", test.scratch, "-cp", jars, PROGRAMS / "RemoteConsumer.java")
        java = [*brokers.QUICK, "-Xmx64m", "-cp", f"{test.scratch}:{jars}", "RemoteConsumer"]
        commands = {
            (JAVA, "stock"): ["java", *java], (JAVA, "weir"): ["java", agent, *java],
            (PYTHON, "stock"): [sys.executable, PROGRAMS / "remote_consumer.py"],
            (PYTHON, "weir"): ["env", f"PYTHONPATH={package}", sys.executable, "-m", "weir", PROGRAMS / "remote_consumer.py"]}
        self.programs = {}
        for key, command in commands.items():
            with open(test.scratch / f"{'-'.join(key)}.log", "w") as log:
                self.programs[key] = subprocess.Popen([*brokers.DIE_WITH_PARENT, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                                      stderr=log, text=True, bufsize=1, cwd=test.scratch)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for program in self.programs.values():
            program.kill()
            program.wait()

    def begin(self, episode):
        self.episode, self.group = episode, self.test.name("g")

    def _exchange(self, line_for, only):
        keys = [key for key in self.programs if only in (None, key[0])]
        for key in keys:
            self.programs[key].stdin.write(line_for(key) + "\n")
        lines = {key: self.programs[key].stdout.readline().strip() for key in keys}
        check(all(lines.values()), f"a program has ended in {self.episode}: {lines}; see the logs in {self.test.scratch}")
        return lines

    def _group(self, key):
        return "-".join((self.group, *key))

    def open(self, settings=None, name="first", only=None):
        def line_for(key):
            properties = {"bootstrap.servers": self.cluster.users, "group.id": self._group(key), **LOGIN, **DEFAULTS, **(settings or {})}
            if properties.get("group.protocol") == "consumer":
                del properties["heartbeat.interval.ms"], properties["session.timeout.ms"]
            if key[0] == PYTHON and properties["auto.offset.reset"] == "none":
                properties["auto.offset.reset"] = "error"
            if properties.pop("cooperative", False):
                properties["partition.assignment.strategy"] = (
                    "cooperative-sticky" if key[0] == PYTHON else "org.apache.kafka.clients.consumer.CooperativeStickyAssignor")
            return " ".join([name, "open", *(f"{name}={value}" for name, value in properties.items())])

        for (_, kind), line in self._exchange(line_for, only).items():
            equal(line, kind, "the consumer")

    def do(self, *command, name="first", only=None, errors=True):
        """Without `errors`, the errors of polls are not compared, because they may date from before the last change."""
        text = " ".join(map(str, command))
        lines = self._exchange(lambda _: f"{name} {text}", only)
        parts = 4 if errors else 3
        self._compare(text, {key: " | ".join(line.split(" | ")[:parts]) for key, line in lines.items()})

    def compare_commits(self):
        self._compare("the group's offsets", {key: str(self.cluster.committed(self._group(key))) for key in self.programs})

    def _compare(self, what, lines):
        for language in dict.fromkeys(language for language, _ in lines):
            stock, weir = lines[language, "stock"], lines[language, "weir"]
            self.steps += 1
            print(f"{self.episode}: {what}: {language}: {stock}" + f"\n  BUT weir: {weir}" * (stock != weir), flush=True)
            if stock != weir or stock.startswith("never"):
                self.differences.append(f"{self.episode}: {what} in {language}\n  stock: {stock}\n  weir:  {weir}")
