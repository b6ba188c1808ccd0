"""Deploys a day's three client programs.

Each takes its clients as JSON, and prints the lines of history.py. A line on its input starts the load, and the end of the input stops it."""

import contextlib
import dataclasses
import json
import math
import os
import subprocess
import sys
from pathlib import Path

from ordinary import tcp
from ordinary.history import History
from ordinary.plan import JAVA, LIBRDKAFKA, LIGHT
from ordinary.site import Site
from weirtest import batches, brokers, jvm
from weirtest.cluster import KAFKA_4
from weirtest.kit import WAIT, check, equal, wait_until

BENCH = brokers.ROOT / "bench"


def compile_java(classes: Path) -> None:
    subprocess.run(["javac", *(f"-J{it}" for it in brokers.QUICK), "-proc:none", "-cp", f"{jvm.libs(KAFKA_4)}/*", "-d", classes,
                    BENCH / "clients" / "Day.java"], check=True)


class Clients:
    def __init__(self, stack: contextlib.ExitStack, site: Site, classes: Path) -> None:
        self.stack, self.site, self.history = stack, site, History(site.day.groups)
        *java, class_path = brokers.java_command(KAFKA_4)
        self.commands = {JAVA: [*java, f"{class_path}:{classes}", "Day"],
                         **{it: [sys.executable, "-m", f"ordinary.{it}"] for it in (LIBRDKAFKA, LIGHT)}}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.read_bytes = dict.fromkeys(self.commands, 0)
        self.closed: dict[str, int] = {}

    def _output(self, library: str) -> Path:
        return Path(self.site.cluster.directory, f"{library}.history")

    def start(self) -> None:
        """Starts the load when every client has connected, and every consumer has partitions."""
        site, day = self.site, self.site.day
        self.history.working.clear()
        earlier = site.losses()
        for library, command in self.commands.items():
            task = {"bootstrap": site.bootstrap, "authority": site.authority and str(site.authority.certificate), "fleets": day.fleets,
                    "producers": [it for it in day.producers if it.library == library], "groups": [it for it in day.groups if it.library == library]}
            with site.hosts[library].entered(), self._output(library).open("ab") as output:
                self.processes[library] = self.stack.enter_context(subprocess.Popen(
                    [*brokers.DIE_WITH_PARENT, *command, json.dumps(task, default=dataclasses.asdict)], cwd=BENCH, stdin=subprocess.PIPE, stdout=output))
            self.stack.callback(self.processes[library].kill)
        count = len(day.producers) + sum(it.members for it in day.groups) + sum(it.clients for it in day.fleets)
        wait_until(lambda: len(self.read().working) == count, lambda: f"{count} clients work, not {len(self.history.working)}", 2 * WAIT, 0.5)
        # A full listen queue also causes timeouts of the first requests, which would hide those of the load.
        timeouts = (site.losses() - earlier)[tcp.TIMEOUTS]
        self.history.counts.update({tcp.TIMEOUTS: -timeouts, f"{tcp.TIMEOUTS} during deployments": timeouts})
        self.history.deployed_ms = batches.now_ms()
        self.closed = {library: tcp.closed_connections(host) for library, host in site.hosts.items()}
        for process in self.processes.values():
            assert process.stdin
            os.write(process.stdin.fileno(), b"\n")

    def read(self) -> History:
        """Adds the new lines to the history."""
        for library, process in self.processes.items():
            check(not process.poll(), f"the {library} clients exited with {process.returncode}")
            with self._output(library).open("rb") as output:
                output.seek(self.read_bytes[library])
                for line in output.read().split(b"\n")[:-1]:
                    self.read_bytes[library] += len(line) + 1
                    self.history.add(line.decode())
        return self.history

    def stop(self) -> None:
        self.read().deployed_ms = math.inf
        for library, process in self.processes.items():
            self.history.counts[f"disconnections, {library}"] += max(0, tcp.closed_connections(self.site.hosts[library]) - self.closed[library])
            assert process.stdin
            process.stdin.close()
        for library, process in self.processes.items():
            equal(process.wait(2 * WAIT), 0, f"the exit code of the {library} clients")
        self.read()
