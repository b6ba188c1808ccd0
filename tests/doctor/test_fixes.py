"""Provokes memory failures in real JVMs, applies fix 1 as `weir doctor` prints it, and repeats the same load."""

import json
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from doctor import containers
from weirtest import agent, brokers, cgroups

HERE = Path(__file__).resolve().parent
WEIR = brokers.BINARY
LIBS = f"{brokers.INTEROP}/kafka-3.9.2/libs/*"
MIB = 1 << 20
TIMEOUT_S = 600


@dataclass
class Setup:
    """The JVM options and Kafka settings of the process under test; later options override earlier ones."""

    options: list[str]
    settings: dict[str, str] = field(default_factory=dict)
    container_mib: int = 0
    # The arguments of Workload.java, for a load in a container.
    load: str = ""

    def apply(self, fix: str) -> None:
        self.options += re.findall(r"-XX:\w+=\w+|-D[\w.]+=\d+", fix)
        self.settings.update(re.findall(r"(?<= )([a-z]+(?:\.[a-z]+)+)=(\d+)", fix))
        if heap := re.search(r"lower -Xmx \(and -Xms\) to (\w+)", fix):
            self.options += [f"-Xmx{heap[1]}", f"-Xms{heap[1]}"]
        if container := re.search(r"give the container \D*([\d.]+) ([MG])iB", fix):
            self.container_mib = int(float(container[1]) * (1024 if container[2] == "G" else 1))
        if "`end()` on every Deflater" in fix:
            self.options.append("-Dend=true")
        if "weir-agent.jar" in fix:
            # Each load starts a new JVM. bench/replay.py attaches to the one that has failed.
            self.options.append(agent.flag())
        if bound := re.search(r"rocksdb\.config\.setter .* of (\d+) bytes", fix):
            self.options.append(f"-Dbound={bound[1]}")
            self.settings["rocksdb.config.setter"] = "Workload$Bounded"


class Bench:
    """Each load returns whether it got through, and the evidence that it left."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.shared: brokers.Broker | None = None
        subprocess.run([*brokers.JAVAC, "-cp", LIBS, "-d", base, HERE / "Workload.java"],
                       check=True, timeout=TIMEOUT_S)

    def directory(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.base))

    def client(self, broker: brokers.Broker, setup: Setup, load: str,
               stops: Callable[[], bool] = lambda: False, prefix: Sequence[str] = ()) -> tuple[bool, str]:
        directory = self.directory()
        log, logging = directory / "client.log", directory / "log4j.properties"
        logging.write_text("log4j.rootLogger=INFO,out\nlog4j.appender.out=org.apache.log4j.ConsoleAppender\n"
                           "log4j.appender.out.layout=org.apache.log4j.PatternLayout\n"
                           "log4j.appender.out.layout.ConversionPattern=[%d] %p %m (%c)%n\n")
        settings = {"bootstrap.servers": broker.bootstrap, "group.id": directory.name, "application.id": directory.name,
                    "auto.offset.reset": "earliest", "state.dir": directory, **setup.settings}
        command = [*prefix, brokers.java_17(), *setup.options, "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={directory}",
                   f"-Dlog4j.configuration=file:{logging}", "-cp", f"{self.base}:{LIBS}", "Workload", *load.split(),
                   *(f"{key}={value}" for key, value in settings.items())]
        with open(log, "wb") as out:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=out,
                                       preexec_fn=brokers.die_with_parent)  # noqa: PLW1509 (no threads here)
        deadline = time.monotonic() + TIMEOUT_S
        while process.poll() is None and time.monotonic() < deadline and not stops():
            if not process.stdin.closed and "paused" in log.read_text(errors="replace").splitlines():
                containers.capture(process.pid, directory / "evidence", "--no-dump")
                process.stdin.close()
            time.sleep(0.2)
        process.stdin.close()
        process.kill()
        process.wait()
        text = log.read_text(errors="replace")
        captured = "".join(file.read_text() for file in sorted(directory.glob("evidence/*.txt")))
        return "done" in text.splitlines() and "OutOfMemoryError" not in text, text + captured

    def with_records(self) -> brokers.Broker:
        """A healthy broker with 48 MiB in one partition."""
        if not self.shared:
            self.shared = brokers.Broker("weir", self.directory(), {"num.partitions": "1"})
            passed, log = self.client(self.shared, Setup([]), f"produce records 96 {MIB // 2}")
            if not passed:
                raise SystemExit(f"the records were not written:\n{log[-2000:]}")
        return self.shared

    def consumer(self, setup: Setup) -> tuple[bool, str]:
        return self.client(self.with_records(), setup, "consume records 96 0")

    def listeners(self, setup: Setup) -> tuple[bool, str]:
        return self.client(self.with_records(), setup, "listen records 96 0")

    def contained(self, setup: Setup) -> tuple[bool, str]:
        """The evidence is the log, a capture from before the kill, and the cgroup's count of kills."""
        with cgroups.memory_group(setup.container_mib * MIB) as group:
            passed, evidence = self.client(self.with_records(), setup, setup.load, prefix=group.prefix)
            assert passed or group.oom_kills(), evidence
            return passed, evidence + containers.events(group)

    def broker(self, setup: Setup) -> tuple[bool, str]:
        """Starts a broker and sends it a request of 24 MiB."""
        large = str(32 * MIB)
        broker = brokers.Broker("kafka-3.9.2", self.directory(), {"message.max.bytes": large, **setup.settings}, heap="128m",
                                java_options=setup.options, wait=False)

        def failed() -> bool:
            return "OutOfMemoryError" in broker.log.read_text(errors="replace")

        try:
            deadline = time.monotonic() + TIMEOUT_S
            while not failed() and time.monotonic() < deadline and not brokers.is_ready(broker.bootstrap):
                time.sleep(0.1)
            producer = Setup([], {"max.request.size": large})
            passed = not failed() and self.client(broker, producer, f"produce large 1 {24 * MIB}", failed)[0]
            # The stack follows the error's first line.
            while failed() and time.monotonic() < deadline and not re.search(
                    r"OutOfMemoryError.*\n(\tat .*\n)*\tat kafka\.", broker.log.read_text(errors="replace")):
                time.sleep(0.1)
        finally:
            broker.kill()
        return passed and not failed(), broker.log.read_text(errors="replace")


WHOLE = {"max.partition.fetch.bytes": str(50 * MIB)}
KILL = [pytest.mark.root, pytest.mark.full]
CASES = [
    pytest.param("direct-memory-exhausted", "consumer", Setup(["-Xmx256m", "-XX:MaxDirectMemorySize=12m"], dict(WHOLE)), id="consumer_direct"),
    pytest.param("heap-exhausted", "consumer", Setup(["-Xmx48m"], dict(WHOLE)), id="consumer_heap"),
    pytest.param("direct-memory-exhausted", "broker", Setup(["-Xmx384m", "-XX:MaxDirectMemorySize=16m"]), id="broker_direct", marks=pytest.mark.full),
    pytest.param("cleaner-map", "broker", Setup(["-Xmx128m"]), id="broker_heap", marks=pytest.mark.full),
    pytest.param("direct-memory-exhausted", "listeners", Setup(["-Xmx160m", "-XX:MaxDirectMemorySize=10m"], {"max.partition.fetch.bytes": str(4 * MIB)}),
                 id="listeners_direct", marks=pytest.mark.full),
    pytest.param("container-limit", "contained", Setup(["-Xmx64m"], {}, 512, "streams records 40 65536"), id="killed_stores", marks=KILL),
    pytest.param("container-limit", "contained", Setup(["-Xmx32m"], {}, 320, "compress - 5000 4096"), id="killed_deflaters", marks=KILL),
    pytest.param("container-limit", "contained", Setup(["-Xmx384m", "-Xms384m", "-XX:+UseSerialGC"], {}, 384, "churn - 2560 65536"),
                 id="killed_heap", marks=KILL),
]
# The place in a program for each kind of code that a fix quotes.
CONTEXTS = {"emitStrategy": "windowed.{}.count()", "Suppressed": "table.suppress({})", "new ": "{}", "end": "new Deflater().{0}; new Inflater().{0}"}


def fix_ends_failure(finding: str, load: Callable[[Setup], tuple[bool, str]], setup: Setup) -> tuple[bool, str]:
    passed, evidence = load(setup)
    if passed:
        return False, "the load did not fail"
    evidence = f"JAVA_TOOL_OPTIONS={' '.join(setup.options)}\n{evidence}"
    done = subprocess.run([WEIR, "doctor", "-", "--format", "json"], input=evidence, capture_output=True, text=True,
                          check=True, timeout=TIMEOUT_S)
    report = json.loads(done.stdout)
    if report["findings"][0]["id"] != finding:
        return False, f"{report['headline']}\n{evidence[-2000:]}"
    fix = report["summary"]["fixes"][0]["action"]
    setup.apply(fix)
    passed, evidence = load(setup)
    return passed, fix if passed else f"{fix}\n{evidence[-2000:]}"


@pytest.fixture(scope="module")
def bench(module_scratch: Path):
    bench = Bench(module_scratch)
    bench.with_records()
    yield bench
    bench.shared.kill()


@pytest.mark.jvm
@pytest.mark.seconds(30)
@pytest.mark.timeout(3 * TIMEOUT_S)
@pytest.mark.xdist_group("doctor-fixes")
@pytest.mark.parametrize("finding, load, setup", CASES)
def test_fix_1_ends_the_failure(bench, check, finding, load, setup):
    passed, detail = fix_ends_failure(finding, getattr(bench, load), setup)
    check("fix 1 ends the failure" + (f" ({detail})" if passed else ""), passed, detail)


@pytest.mark.jvm
def test_the_code_that_fixes_quote_compiles(test, scratch, check):
    table = (HERE.parents[1] / "crates/doctor/src/catalog/table.rs").read_text()
    quoted = {re.sub(r"\{\w+\}", "1024", code) for code in re.findall("`(.*?)`", re.sub(r"(?m)^ *//.*", "", table))}
    statements = [context.format(code) for code in quoted for start, context in CONTEXTS.items() if code.startswith(start)]
    check("each quotation has a context", len(statements) == len(quoted) > 0, quoted)
    (source := scratch / "Quoted.java").write_text(f"""
        import java.util.concurrent.*; import java.util.concurrent.ThreadPoolExecutor.*; import java.util.zip.*;
        import org.apache.kafka.streams.kstream.*; import org.apache.kafka.streams.kstream.Suppressed.*;
        class Quoted {{
            void use(TimeWindowedKStream<String, String> windowed, KTable<String, String> table, java.time.Duration time) {{ {"; ".join(statements)}; }}
        }}""")
    test.run("javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", LIBS, source)
