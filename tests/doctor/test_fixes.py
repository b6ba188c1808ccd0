"""Provokes memory failures in real JVMs, applies fix 1 as `weir doctor` prints it, and repeats the same load."""

import json
import re
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from weirtest import agent, brokers

HERE = Path(__file__).resolve().parent
WEIR = brokers.BINARY
LIBS = f"{brokers.INTEROP}/kafka-3.9.2/libs/*"
MIB = 1 << 20
TIMEOUT_S = 600
CONTAINER_MIB = 512


@dataclass
class Setup:
    """The JVM options and Kafka settings of the process under test; later options override earlier ones."""

    options: list[str]
    settings: dict[str, str] = field(default_factory=dict)

    def apply(self, fix: str) -> None:
        self.options += re.findall(r"-XX:\w+=\w+|-D[\w.]+=\d+", fix)
        self.settings.update(re.findall(r"(?<= )([a-z]+(?:\.[a-z]+)+)=(\d+)", fix))
        if "weir-agent.jar attach" in fix:
            # Each load starts a new JVM. bench/replay.py attaches to the one that has failed.
            self.options.append(agent.flag())
        if bound := re.search(r"rocksdb\.config\.setter .* of (\d+) bytes", fix):
            self.options.append(f"-Dbound={bound[1]}")
            self.settings["rocksdb.config.setter"] = "Workload$Bounded"


def resident_kib(pid: int) -> int:
    found = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) if found else 0


class Bench:
    """Each load returns whether it got through, and the evidence that it left."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.shared: brokers.Broker | None = None
        subprocess.run(["javac", "-proc:none", "-cp", LIBS, "-d", base, HERE / "Workload.java"], check=True, timeout=TIMEOUT_S)

    def directory(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.base))

    def client(self, broker: brokers.Broker, setup: Setup, load: str,
               stops: Callable[[int], bool] = lambda pid: False) -> tuple[bool, str]:
        directory = self.directory()
        log, logging = directory / "client.log", directory / "log4j.properties"
        logging.write_text("log4j.rootLogger=INFO,out\nlog4j.appender.out=org.apache.log4j.ConsoleAppender\n"
                           "log4j.appender.out.layout=org.apache.log4j.PatternLayout\n"
                           "log4j.appender.out.layout.ConversionPattern=[%d] %p %m (%c)%n\n")
        settings = {"bootstrap.servers": broker.bootstrap, "group.id": directory.name, "application.id": directory.name,
                    "auto.offset.reset": "earliest", "state.dir": directory, **setup.settings}
        command = ["java", *setup.options, "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={directory}",
                   f"-Dlog4j.configuration=file:{logging}", "-cp", f"{self.base}:{LIBS}", "Workload", *load.split(),
                   *(f"{key}={value}" for key, value in settings.items())]
        with open(log, "wb") as out:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out,
                                       preexec_fn=brokers.die_with_parent)  # noqa: PLW1509 (no threads here)
        deadline = time.monotonic() + TIMEOUT_S
        while process.poll() is None and time.monotonic() < deadline and not stops(process.pid):
            time.sleep(0.02)
        process.kill()
        process.wait()
        text = log.read_text(errors="replace")
        return "done" in text.splitlines() and "OutOfMemoryError" not in text, text

    def with_records(self) -> brokers.Broker:
        """A healthy broker with 48 MiB in one partition."""
        if not self.shared:
            self.shared = brokers.Broker("kafka-3.9.2", self.directory(), {"num.partitions": "1"}, heap="384m")
            passed, log = self.client(self.shared, Setup([]), f"produce records 96 {MIB // 2}")
            if not passed:
                raise SystemExit(f"the records were not written:\n{log[-2000:]}")
        return self.shared

    def consumer(self, setup: Setup) -> tuple[bool, str]:
        return self.client(self.with_records(), setup, "consume records 96 0")

    def streams(self, setup: Setup) -> tuple[bool, str]:
        """The test stands in for the cgroup, which it cannot create: it kills at the limit and reports as Docker does."""
        killed = []

        def over_limit(pid: int) -> bool:
            killed.extend([pid] if resident_kib(pid) > CONTAINER_MIB << 10 else [])
            return bool(killed)

        passed, log = self.client(self.with_records(), setup, "streams records 40 65536", over_limit)
        return passed, f'{log}\n"OOMKilled": {json.dumps(bool(killed))}\nmem_limit: {CONTAINER_MIB}m\n'

    def broker(self, setup: Setup) -> tuple[bool, str]:
        """Starts a broker and sends it a request of 24 MiB."""
        large = str(32 * MIB)
        broker = brokers.Broker("kafka-3.9.2", self.directory(), {"message.max.bytes": large, **setup.settings}, heap="128m",
                                java_options=setup.options, wait=False)

        def failed(_: int = 0) -> bool:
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
CASES = [
    pytest.param("direct-memory-exhausted", "consumer", Setup(["-Xmx256m", "-XX:MaxDirectMemorySize=12m"], dict(WHOLE)), id="consumer_direct"),
    pytest.param("heap-exhausted", "consumer", Setup(["-Xmx48m"], dict(WHOLE)), id="consumer_heap"),
    pytest.param("direct-memory-exhausted", "broker", Setup(["-Xmx384m", "-XX:MaxDirectMemorySize=16m"]), id="broker_direct", marks=pytest.mark.full),
    pytest.param("cleaner-map", "broker", Setup(["-Xmx128m"]), id="broker_heap", marks=pytest.mark.full),
    pytest.param("container-limit", "streams", Setup(["-Xmx64m", "-XX:MaxDirectMemorySize=16m"]), id="streams_native", marks=pytest.mark.full),
]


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
