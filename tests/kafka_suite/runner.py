"""Runs selections of tests in JVMs, each in a network namespace of its own, because some tests use fixed ports or the names of other hosts."""

import collections
import contextlib
import dataclasses
import json
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kafka_suite import expectations, releases
from kafka_suite.results import WHOLE_CLASS, Result, Selection, Store
from weirtest.brokers import java_for
from weirtest.jvm import metadata_home

# Most code runs only a few times, so the optimizing compiler and the verifier would cost more than they save.
JVM_OPTIONS = [
    "-Xms500m", "-Xmx1500m", "-XX:MetaspaceSize=250m", "-XX:TieredStopAtLevel=1", "-XX:ReservedCodeCacheSize=160m", "-XX:+UseSerialGC",
    "-XX:-UsePerfData", "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "--add-opens=java.base/java.lang=ALL-UNNAMED", "--add-opens=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
    # On two cores, CompletableFuture starts an unnamed thread for each task. Kafka's check for leaked threads allows only the common pool's.
    "-Djava.util.concurrent.ForkJoinPool.common.parallelism=3",
]
# The namespace of process ids ends the brokers together with their JVM.
ISOLATED = ["setpriv", "--pdeathsig", "KILL", "unshare", *(["--map-root-user"] if os.getuid() else []),
            "--net", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c", 'ip link set lo up && exec "$@"', "-"]


@dataclasses.dataclass
class Runner:
    # None runs the control, on Kafka's broker.
    weir: Path | None
    store: Store
    expected: list[expectations.Expectation]
    report: Callable[[Result], None]
    keep_going: bool = False
    java_options: tuple[str, ...] = ()

    def run(self, selections: list[Selection], jobs: int) -> None:
        queues = {release: collections.deque(it for it in selections if it.release == release) for release in releases.SHIMS}
        with ThreadPoolExecutor(jobs) as pool:
            try:
                for worker in [pool.submit(self._work, release, queue) for release, queue in queues.items() for _ in range(jobs)]:
                    worker.result()
            finally:
                for queue in queues.values():
                    queue.clear()

    def _work(self, release: str, queue: collections.deque[Selection]) -> None:
        while queue:
            with self._jvm(release) as jvm:
                while jvm.poll() is None:
                    try:
                        selection = queue.popleft()
                    except IndexError:
                        return
                    if rest := self._run_class(jvm, selection):
                        queue.appendleft(rest)

    def _run_class(self, jvm: subprocess.Popen[str], selection: Selection) -> Selection | None:
        """Returns the tests that are left if one of them has ended the JVM."""
        self.store.forget(selection)
        print(f"{selection.class_name}#{selection.methods}", file=jvm.stdin, flush=True)
        running, methods = None, set()
        for line in jvm.stdout:
            event, _, detail = line.rstrip().partition(" ")
            if event == "START":
                running = detail
            elif event == "RESULT":
                result = Result(selection.release, **json.loads(detail))
                self._record(result)
                running = None
                methods.add(result.method)
            elif event == "END":
                if detail == "EXIT":
                    jvm.wait()
                return None
        lost = Result(selection.release, running or f"{selection.class_name}#{WHOLE_CLASS}", [f"the JVM exited with {jvm.wait()}"])
        self._record(lost)
        return selection.without(methods | {lost.method}) if running else None

    def _record(self, result: Result) -> None:
        self.store.save(result)
        self.report(result)

    @contextlib.contextmanager
    def _jvm(self, release: str) -> Iterator[subprocess.Popen[str]]:
        with tempfile.TemporaryDirectory(prefix="weir-suite-") as on_disk, metadata_home(on_disk) as scratch:
            properties = {
                "java.io.tmpdir": scratch,
                "suite.logs": self.store.directory / release,
                "suite.weir": self.weir or "",
                "suite.continuing": ".*" if self.keep_going else expectations.continuing(self.expected, release),
            }
            # Mockito cannot attach its own agent in the namespace.
            agents = [releases.shim(release), *(jar for jar in releases.jars(release) if jar.name.startswith("byte-buddy-agent"))]
            command = [*ISOLATED, java_for(release), *JVM_OPTIONS, *(f"-javaagent:{agent}" for agent in agents), *self.java_options,
                       *(f"-D{name}={value}" for name, value in properties.items()),
                       "-cp", ":".join(map(str, releases.jars(release))), "weir.suite.Main"]
            with subprocess.Popen(command, cwd=scratch, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as jvm:
                yield jvm
