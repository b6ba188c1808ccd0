"""Fills the heaps of real brokers, clients, Connect workers and Streams applications, and gives `weir doctor` the dump.
It edits that dump as rows.py says, and the cause must then disappear. Then it applies fix 1 as printed, and repeats the same load.
The same programs, when healthy, get no warning."""

import json
import re
import struct
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import pytest

from doctor import broker_loads, containers, rows
from weirtest import agent, brokers, certificates, cgroups, frames, jvm, kit, plugins
from weirtest.logins import write_properties

MIB = 1 << 20
AMPLE_BYTES = 2048 * MIB
TIMEOUT_S = 600
# The Kafka release and the collector for each JDK.
PLATFORMS = {17: ("3.9.2", "Serial"), 25: ("4.4.0", "G1")}
# The heap of Kafka 4.4 does not fill: it refuses that request with POLICY_VIOLATION, and its producer halves a rejected batch.
FIXED_IN_KAFKA = {("mistyped_partitions", 25), ("split_batches", 25)}
CONNECTORS = brokers.INTEROP / "doctor/connectors/libs"
MIRROR_MAKER = brokers.INTEROP / "doctor/mirror-maker/libs"
# The records that the load "fill" writes.
FILL_RECORDS = 100_000
ARCHIVE = {"connector.class": "HeapLoads$Archive", "topics": "events"}
STALLING = {"value.converter": "HeldObjects$Stalling"}
# The loads that run in a Connect worker, with their connectors' settings.
IN_WORKER = {
    "sink_buffer": [ARCHIVE],
    "change_queue": [{"connector.class": "Changes"}],
    "stalled_worker": [ARCHIVE | STALLING, ARCHIVE | {"connector.class": "HeldObjects$Reports"}, {"connector.class": "HeldObjects$Table", **STALLING}],
}
IN_CI = {("session_map", 25), ("executor_queue", 17), ("consumer_fetches", 25)}


@dataclass(frozen=True)
class Kind:
    """A way to fill a heap. `load` runs against Kafka; without it, the kind's name selects a load of HeapLoads.java."""

    name: str
    # A broker gets the cleaner's buffer on top of this.
    heap_mib: int
    # Patterns for the holder in the headline, and for who caused the failure.
    holder: str
    source: str = ""
    # The words of a fix that the load can follow by changing its code. Without them, the fix must consist of settings.
    change: str = ""
    load: Callable[[brokers.Broker, bool], None] | None = None
    settings: dict[str, object] = field(default_factory=dict)


NO_CACHE = {"statestore.cache.max.bytes": 0}
CLEANER_MIB = 128
KINDS = [
    Kind("static_queue", 32, r"HeapLoads\.uploads", change=r"bound HeapLoads\.uploads"),
    Kind("session_map", 32, r"HeapLoads\.sessions", change=r"bound HeapLoads\.sessions, or remove its entries"),
    Kind("thread_local", 32, r"HeapLoads\.auditTrail", change=r"bound HeapLoads\.auditTrail, or remove its entries"),
    Kind("executor_queue", 48, r"HeapLoads\.workers", "events", r"bound the queue of HeapLoads\.workers, with `new ArrayBlockingQueue<>\((\d+)"),
    Kind("polled_records", 48, r"HeapLoads\.pending", "events", r"bound HeapLoads\.pending to (\d+)"),
    Kind("queued_polls", 48, r"HeapLoads\.polls", r"queue's thread .*HeapLoads\.stall", r"bound HeapLoads\.polls to (\d+) × ConsumerRecords"),
    Kind("blocked_sends", 48, r"HeapLoads\.senders", "waits for a Kafka producer", r"new Semaphore\((\d+)", settings={"buffer.memory": 9 * MIB // 8}),
    Kind("consumer_fetches", 64, "consumer buffers a whole fetch", settings={"max.partition.fetch.bytes": 4 * MIB}),
    Kind("producer_buffer", 48, "producer's accumulator", "output", settings={"buffer.memory": 256 * MIB}),
    Kind("small_records", 48, r"count toward buffer\.memory", "output"),
    Kind("split_batches", 64, "splits a batch", "output",
         settings={"batch.size": 2 * MIB, "max.request.size": 4 * MIB, "linger.ms": 1000, "compression.type": "gzip"}),
    Kind("change_queue", 128, "Debezium limits its queue"),
    Kind("unclosed_admins", 20, "clients leak", change="close every consumer, producer and admin client"),
    Kind("large_poll", 48, "all records of a poll", "events"),
    Kind("unclosed_consumers", 48, "clients leak", change="close every consumer"),
    Kind("unclosed_producers", 40, "clients leak", change="close every consumer, producer", settings={"batch.size": MIB // 4}),
    Kind("closed_producers", 32, r"closed.*Exporter\.exported", change="reuse one client"),
    Kind("one_record", 32, "One record", "events", "smaller records"),
    Kind("sink_buffer", 96, r"Writer\.openFiles", "events"),
    Kind("streams_cache", 64, "record cache", "latest", settings={"statestore.cache.max.bytes": 512 * MIB, "commit.interval.ms": 600_000}),
    Kind("streams_store", 64, "in-memory state store", "latest", "use a persistent store", settings=NO_CACHE),
    Kind("streams_suppression", 64, r"suppress\(\)", change=r"BufferConfig\.maxBytes\((\d+)L\)", settings=NO_CACHE),
    Kind("producer_state", 64, "producer state", "events", "reuse producers", broker_loads.producer_state),
    # The coordinator's buffers for 50 partitions would fill this heap before the groups do.
    Kind("group_offsets", 64, "committed offsets", r"report-\*", r"a stable group\.id", broker_loads.group_offsets, {"offsets.topic.num.partitions": 1}),
    Kind("group_members", 64, "every member", "billing", load=broker_loads.group_members, settings={"offsets.topic.num.partitions": 1}),
    Kind("transactional_ids", 64, "every transactional id", r"billing-\*", r"reuse their transactional\.id", broker_loads.transactional_ids),
    Kind("fetch_sessions", 64, "Fetch sessions", "events", load=broker_loads.fetch_sessions),
    Kind("fetch_purgatory", 72, "Fetch requests wait in the purgatory", load=broker_loads.fetch_purgatory),
    Kind("large_requests", 128, "Incoming requests", r"127\.0\.0\.1", load=broker_loads.large_requests),
    Kind("remote_reads", 192, "remote (read|storage)", load=broker_loads.remote_reads),
    Kind("cleaner_threads", 0, "dedupe buffer", load=broker_loads.idle, settings={"log.cleaner.threads": 8}),
    Kind("cleaner_startup", 0, "dedupe buffer", load=broker_loads.idle),
    Kind("many_consumers", 96, "40 consumers share", settings={"max.poll.records": 50}),
    Kind("plaintext_to_tls", 64, "a TLS alert", change=r"security\.protocol \((SSL)"),
    Kind("mistyped_partitions", 96, "new partitions", "events", "correct the number of partitions", broker_loads.mistyped_partitions),
    Kind("quota_client_ids", 64, "Kafka's metrics", r"checkout-\*", r"a stable client\.id", broker_loads.quota_client_ids),
    Kind("tls_connections", 64, "open connection", r"127\.0\.0\.1", load=broker_loads.tls_connections),
]
# Loads that only provide a dump for rows.py, each with its JDK and for Kafka 3.9.
SCENES = [
    (Kind("libraries", 96, ""), 25),
    (Kind("stalled_streams", 96, "", settings=NO_CACHE), 17),
    (Kind("unclosed_streams", 96, ""), 17),
    (Kind("parallel_records", 96, ""), 17),
    (Kind("stalled_worker", 128, ""), 17),
    (Kind("broker_parts", 96, ""), 17),
    (Kind("large_record", 64, ""), 17),
    (Kind("declared_record", 64, ""), 17),
    (Kind("declared_fields", 48, ""), 17),
    (Kind("described_configs", 96, "", load=broker_loads.described_configs,
          settings={"group.coordinator.rebalance.protocols": "classic,consumer", "offsets.topic.num.partitions": 4}), 17),
]
HEALTHY = [
    (Kind("idle_broker", 64, "", load=broker_loads.idle), 17),
    (Kind("busy_broker", 256, "", load=broker_loads.fetch_sessions), 25),
    (Kind("soft_cache", 64, ""), 17),
    (Kind("session_map", 32, ""), 25),
    (Kind("executor_queue", 48, ""), 17),
    (Kind("consumer_fetches", 128, ""), 25),
    (Kind("producer_buffer", 128, ""), 17),
    (Kind("unclosed_producers", 40, ""), 25),
    (Kind("sink_buffer", 96, "", settings={"offset.flush.interval.ms": 1000}), 17),
    (Kind("streams_cache", 64, ""), 25),
]


def tls_listener(directory: Path) -> tuple[tuple[int, int], dict[str, object]]:
    """A broker's ports, and settings whose last listener uses TLS. Clients trust ca/ca.crt."""
    identity = certificates.Authority(directory).issue("localhost")
    plain, controller, tls = (brokers.free_port() for _ in range(3))
    advertised = f"PLAINTEXT://127.0.0.1:{plain},SSL://127.0.0.1:{tls}"
    return (plain, controller), {"listeners": f"CONTROLLER://127.0.0.1:{controller},{advertised}", "advertised.listeners": advertised,
                                 "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL",
                                 **identity.properties()}


def doctor(*files: Path | str) -> str:
    return subprocess.run([brokers.BINARY, "doctor", *files, "--format", "json"], capture_output=True, text=True, check=True, timeout=TIMEOUT_S).stdout


@dataclass
class Attempt:
    """One run of a load. `change` is the figure of the change to its code, "" for a change without one, or None."""

    kind: Kind
    jdk: int
    directory: Path
    settings: dict[str, object] = field(default_factory=dict)
    change: str | None = None
    of_connector: dict[str, object] = field(default_factory=dict)
    # The container of the JVM. If the load gets through, the JVM is captured with that container 80 % full.
    group: cgroups.Group | None = None
    # Kafka's release, if it is not the one for this JDK.
    version: str | None = None

    def capture(self, pid: int) -> None:
        containers.fill_to(self.group, pid, 80)
        containers.capture(pid, self.directory / "evidence", "--no-dump")
        # The JVM's dump writer needs native memory, which can be more than a fifth of these small containers.
        self.group.limit(AMPLE_BYTES)
        subprocess.run([agent.java(self.jdk).with_name("jcmd"), str(pid), "GC.heap_dump", "-all", self.directory / "evidence/heap.hprof"],
                       check=True, timeout=TIMEOUT_S)

    def run(self, classes: Path, bootstrap: str) -> Path | None:
        """The dump of the failure or the one that the load has asked for. None if there is neither."""
        self.directory.mkdir()
        version, collector = PLATFORMS[self.jdk]
        version, dump, asked = self.version or version, self.directory / "oom.hprof", self.directory / "asked.hprof"
        options = [f"-Ddump={asked}", "-XX:-UseG1GC", *brokers.QUICK, "-XX:-UseSerialGC", f"-XX:+Use{collector}GC", "-XX:+HeapDumpOnOutOfMemoryError",
                   f"-XX:HeapDumpPath={dump}", "-XX:+ExitOnOutOfMemoryError"]
        if self.kind.load:
            self.run_broker(version, options, dump)
        elif self.kind.name == "plaintext_to_tls":
            ports, settings = tls_listener(self.directory)
            broker = brokers.Broker(f"kafka-{version}", self.directory / "broker", settings, "256m", java_options=["-XX:TieredStopAtLevel=1"], ports=ports)
            self.settings = {"security.protocol": self.change or "PLAINTEXT", "ssl.truststore.type": "PEM",
                             "ssl.truststore.location": self.directory / "ca/ca.crt"}
            self.run_client(version, options, classes, settings["listeners"].rsplit("/", 1)[1])
            broker.kill()
        else:
            self.run_client(version, options, classes, bootstrap)
        return next((file for file in (dump, asked) if file.exists()), None)

    def run_client(self, version: str, options: list[str], classes: Path, bootstrap: str) -> None:
        name = f"{self.kind.name}-{self.jdk}-{self.directory.name}"
        settings = {"bootstrap.servers": bootstrap, "application.id": name, "auto.offset.reset": "earliest", "state.dir": self.directory,
                    **self.kind.settings, **self.settings}
        arguments = ["HeapLoads", self.kind.name, self.directory / "client.properties"]
        if self.kind.name in IN_WORKER:
            converter = "org.apache.kafka.connect.storage.StringConverter"
            settings |= {"listeners": f"http://127.0.0.1:{brokers.free_port()}", "key.converter": converter, "value.converter": converter,
                         "offset.storage.file.filename": self.directory / "offsets", "plugin.discovery": "service_load"}
            connectors = [write_properties(self.directory / f"connector{index}.properties", {"name": f"{name}-{index}", **own, **self.of_connector})
                          for index, own in enumerate(IN_WORKER[self.kind.name])]
            arguments = ["org.apache.kafka.connect.cli.ConnectStandalone", arguments[-1], *connectors]
        write_properties(self.directory / "client.properties", settings)
        options += [f"-Djava.io.tmpdir={self.directory}", *([] if self.change is None else [f"-Dchanged={self.change}"])]
        options += ["-Dpause"] if self.group else []
        _, *command, path = jvm.command(version, f"{self.kind.heap_mib}m", options)
        command = [*(self.group.prefix if self.group else []), agent.java(self.jdk), *command, f"{classes}:{path}:{CONNECTORS}/*", *arguments]
        log = self.directory / "client.log"
        with open(log, "w") as out, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=out) as process:
            try:
                if self.group:
                    kit.wait_until(lambda: process.poll() is not None or "paused" in log.read_text().splitlines(), "the load ends", TIMEOUT_S)
                    self.capture(process.pid)
                process.stdin.close()
                code = process.wait(TIMEOUT_S)
            finally:
                process.kill()
        # ExitOnOutOfMemoryError exits with 3.
        kit.equal(code, 3 if (self.directory / "oom.hprof").exists() else 0, "the application's exit code")

    def run_broker(self, version: str, options: list[str], dump: Path) -> None:
        ports, settings = tls_listener(self.directory) if self.kind.name == "tls_connections" else (None, {})
        # This restores Kafka's default.
        settings["offsets.topic.num.partitions"] = 50
        # The cleaner's buffer must fit in the old generation.
        options += [f"-Xmn{self.kind.heap_mib // 3}m"] if self.kind.heap_mib and PLATFORMS[self.jdk][1] == "Serial" else []
        if self.kind.name == "remote_reads":
            settings |= {**plugins.Faulty(self.directory / "store", version).properties(), "remote.log.storage.system.enable": "true",
                         "remote.log.metadata.manager.listener.name": "PLAINTEXT", "remote.fetch.max.wait.ms": 60_000,
                         "rlmm.config.remote.log.metadata.topic.num.partitions": 1, "rlmm.config.remote.log.metadata.topic.replication.factor": 1,
                         "rlmm.config.remote.log.metadata.topic.min.isr": 1, "remote.log.manager.task.interval.ms": 500,
                         "log.retention.check.interval.ms": 500, "log.initial.task.delay.ms": 0}
        data = self.directory / "data"
        node = {"process.roles": "controller", "node.id": 1, "controller.quorum.voters": "1@127.0.0.1:9093", "log.dirs": data,
                "listeners": "CONTROLLER://127.0.0.1:9093", "controller.listener.names": "CONTROLLER"}
        jvm.format_controllers(version, [SimpleNamespace(id=1, data=data, file=write_properties(self.directory / "format.properties", node))], [])
        prefix = (*(self.group.prefix if self.group else []), "env", f"PATH={agent.java(self.jdk).parent}")
        broker = brokers.Broker(f"kafka-{version}", self.directory, settings | self.kind.settings | self.settings, f"{self.kind.heap_mib + CLEANER_MIB}m",
                                java_options=options, prefix=prefix, ports=ports, wait=False)
        try:
            broker.wait_ready(TIMEOUT_S)
            self.kind.load(broker, self.change is not None)
            if self.group:
                self.capture(broker.pid)
        except (SystemExit, OSError, struct.error, frames.Unanswered, kit.Failed):
            if not dump.exists():
                raise
        finally:
            if dump.exists():
                broker.process.wait(TIMEOUT_S)
            broker.kill()


@pytest.fixture(scope="module")
def classes(module_scratch: Path) -> Path:
    """They are compiled against the older release, and run on both."""
    directory = module_scratch / "classes"
    subprocess.run([*brokers.JAVAC, "-cp", f"{jvm.libs('3.9.2')}/*:{CONNECTORS}/*", "-d", directory,
                    *(Path(__file__).with_name(f"{name}.java") for name in ("HeapLoads", "Changes", "HeldObjects", "BrokerParts"))], check=True, timeout=TIMEOUT_S)
    (directory / "META-INF/services").mkdir(parents=True)
    (directory / "META-INF/services/org.apache.kafka.connect.sink.SinkConnector").write_text("HeapLoads$Archive\nHeldObjects$Reports\n")
    (directory / "META-INF/services/org.apache.kafka.connect.source.SourceConnector").write_text("Changes\nHeldObjects$Table\n")
    (directory / "META-INF/services/org.apache.kafka.connect.storage.Converter").write_text("HeldObjects$Stalling\n")
    return directory


@pytest.fixture(scope="module")
def bootstrap(classes: Path, module_scratch: Path):
    """The address of a healthy broker with 100 MB in the topic "events"."""
    with brokers.shared("weir", directory=tempfile.mkdtemp(dir=module_scratch)) as broker:
        Attempt(Kind("fill", 128, "", settings={"batch.size": MIB // 8}), 17, module_scratch / "fill").run(classes, broker.bootstrap)
        yield broker.bootstrap


def check_more_evidence(check: Callable[..., None], dump: Path, report: dict) -> None:
    """The JVM exits before it prints a stack trace, so a second log gets the trace of the failed thread."""
    log, traced, thread = next(dump.parent.glob("*.log")), dump.with_name("traced.txt"), report["heaps"][0]["failed_thread"]
    traced.write_text(f'{log.read_text()}Exception in thread "{thread["name"]}" java.lang.OutOfMemoryError: Java heap space\n'
                      + "".join(f"\tat {frame}(Unknown Source)\n" for frame in thread["stack"]))
    for file in (log, traced):
        alone, both = (json.loads(doctor(*files))["headline"] for files in ([file], [file, dump]))
        check(f"{file.name} alone shows the failure", alone["severity"] == "critical", alone)
        check(f"{file.name} changes neither the dump's cause nor its fix", both["why"].startswith(report["headline"]["why"])
              and both["cure"] == report["headline"]["cure"], both)


def stories(dump: Path) -> str:
    """The cause of the failure, and that of each holder."""
    report = json.loads(doctor(dump, "--holders"))
    holders = report["heaps"][0]["holders"]
    kit.check(holders, "the dump has no holders:", report["heaps"])
    return " ".join([report["headline"]["why"] or "", *(holder["cause"] or "" for holder in holders)])


def check_rows(check: Callable[..., None], load: str, dump: Path) -> None:
    told, content, edited = stories(dump), dump.read_bytes(), dump.with_name("edited.hprof")
    for row in rows.of(load):
        check(f"the row describes the dump ({row.story})", row.story in told, told)
        edited.write_bytes(row.falsify(content))
        check(f"the row disappears if one of its conditions is false ({row.story})", row.story not in stories(edited))


def test_every_row_names_loads_that_run():
    loads = {kind.name for kind in KINDS} | {kind.name for kind, _ in SCENES}
    assert [row for row in rows.ROWS if not row.loads or set(row.loads.split()) - loads] == []


@pytest.mark.jvm
@pytest.mark.full
@pytest.mark.seconds(15)
@pytest.mark.xdist_group("doctor-heap-fixes")
@pytest.mark.parametrize("kind, jdk", SCENES, ids=[kind.name for kind, _ in SCENES])
def test_a_row_disappears_if_its_dump_contradicts_it(classes, bootstrap, scratch, check, kind, jdk):
    dump = Attempt(kind, jdk, scratch / "scene", version="3.9.2").run(classes, bootstrap)
    check("the JVM writes a dump", dump)
    check_rows(check, kind.name, dump)


@pytest.mark.jvm
@pytest.mark.seconds(10)
@pytest.mark.timeout(3 * TIMEOUT_S)
@pytest.mark.xdist_group("doctor-heap-fixes")
@pytest.mark.parametrize("kind, jdk", [pytest.param(kind, jdk, id=f"{kind.name}-{jdk}", marks=[] if (kind.name, jdk) in IN_CI else pytest.mark.full)
                                       for kind in KINDS for jdk in PLATFORMS if (kind.name, jdk) not in FIXED_IN_KAFKA])
def test_the_dump_names_the_holder_and_fix_1_ends_the_failure(classes, bootstrap, scratch, check, pytestconfig, kind, jdk):
    dump = Attempt(kind, jdk, scratch / "before").run(classes, bootstrap)
    check("the load exhausts the heap", dump)
    output = doctor(dump)
    headline = json.loads(output)["headline"]
    why, fix = f"{headline['what']}. {headline['why']}", headline["cure"]["action"]
    evidence = " ".join(proof["says"] for proof in json.loads(output)["findings"][0]["evidence"])
    check(f"the headline names the holder ({why})", re.search(kind.holder, why), headline)
    check("the report names the source", re.search(kind.source, f"{why} {evidence}"), evidence)
    check("the report has no record contents", "secret-payload" not in output)
    check_rows(check, kind.name, dump)
    if pytestconfig.getoption("full"):
        check_more_evidence(check, dump, json.loads(output))

    after = Attempt(kind, jdk, scratch / "after")
    for part in fix.split(", and set "):
        (after.of_connector if "in the connector" in part else after.settings).update(re.findall(r"(?<![\w.])([a-z]+(?:\.[a-z]+)+)=(\d+)", part))
    if kind.change:
        words = re.search(kind.change, fix)
        check("fix 1 names the change to the application", words, fix)
        after.change = "".join(words.groups())
    else:
        check("fix 1 gives a setting with its value", after.settings or after.of_connector, fix)
    check(f"fix 1 ends the failure ({fix})", not after.run(classes, bootstrap))


def mirror(directory: Path, source: str, records: int, settings: dict[str, str]) -> Path | None:
    """Runs MirrorMaker 2 from a properties file, into an empty cluster. Returns the dump, or None once it has copied `records`."""
    directory.mkdir()
    dump = directory / "oom.hprof"
    options = [*brokers.QUICK, "-XX:+HeapDumpOnOutOfMemoryError", f"-XX:HeapDumpPath={dump}", "-XX:+ExitOnOutOfMemoryError"]
    *command, path = jvm.command("3.9.2", "160m", options)
    with brokers.shared("weir", directory=directory / "target") as target, closing(frames.Client(target.bootstrap)) as connection:
        def copied() -> int:
            _, partitions = connection.topics(["near.events"]).get("near.events", (None, 0))
            try:
                return sum(connection.offsets([("near.events", index) for index in range(partitions)], -1).values())
            except frames.Failure:
                # A new partition has no leader yet.
                return 0

        # Each task can fetch 50 MiB at once. The producers are small, so that the fetches are the largest holder.
        values = {"clusters": "near,far", "near.bootstrap.servers": source, "far.bootstrap.servers": target.bootstrap, "near->far.enabled": "true",
                  "topics": "events", "tasks.max": 4, "near.consumer.max.partition.fetch.bytes": 8 * MIB, "far.producer.buffer.memory": 2 * MIB,
                  "far.producer.batch.size": MIB // 8, "plugin.discovery": "service_load", "replication.factor": 1,
                  **{f"{it}.replication.factor": 1 for it in ("config.storage", "offset.storage", "status.storage", "offset-syncs.topic")},
                  **{f"{it}.enabled": "false" for it in ("emit.heartbeats", "emit.checkpoints", "sync.topic.acls")}}
        command = [*command, f"{path}:{MIRROR_MAKER}/*", "org.apache.kafka.connect.mirror.MirrorMaker",
                   write_properties(directory / "mirror.properties", values | settings), "--clusters", "far"]
        with open(directory / "mirror.log", "w") as out, subprocess.Popen(command, stdout=out, stderr=out) as process:
            try:
                kit.wait_until(lambda: process.poll() is not None or copied() >= records, "MirrorMaker fails or copies the topic", TIMEOUT_S, pause=1)
                kit.equal(process.poll(), 3 if dump.exists() else None, "MirrorMaker's exit code")
            finally:
                process.kill()
    return dump if dump.exists() else None


@pytest.mark.jvm
@pytest.mark.full
@pytest.mark.seconds(90)
@pytest.mark.timeout(3 * TIMEOUT_S)
@pytest.mark.xdist_group("doctor-heap-fixes")
def test_fix_1_ends_the_failure_of_mirror_maker(classes, scratch, check):
    fills = 3
    with brokers.shared("weir", {"num.partitions": "32"}, directory=scratch / "source") as source:
        for index in range(fills):
            Attempt(Kind("fill", 128, "", settings={"batch.size": MIB // 8}), 17, scratch / f"fill{index}").run(classes, source.bootstrap)
        dump = mirror(scratch / "before", source.bootstrap, fills * FILL_RECORDS, {})
        check("the backlog exhausts the heap", dump)
        fix = json.loads(doctor(dump))["headline"]["cure"]["action"]
        settings = dict(re.findall(r"(\S+)=(\d+)", fix))
        check("fix 1 has the key and the file that MirrorMaker reads",
              "near.consumer.fetch.max.bytes" in settings and "MirrorMaker's properties file" in fix, fix)
        check(f"fix 1 ends the failure ({fix})", not mirror(scratch / "after", source.bootstrap, fills * FILL_RECORDS, settings))


@pytest.mark.jvm
@pytest.mark.full
@pytest.mark.root
@pytest.mark.timeout(TIMEOUT_S)
@pytest.mark.xdist_group("doctor-heap-fixes")
@pytest.mark.parametrize("kind, jdk", HEALTHY, ids=[kind.name for kind, _ in HEALTHY])
def test_a_healthy_jvm_gets_no_warning(classes, bootstrap, scratch, check, kind, jdk):
    with cgroups.memory_group(AMPLE_BYTES) as group:
        check("the load gets through", not Attempt(kind, jdk, scratch / "healthy", change="", group=group).run(classes, bootstrap))
    evidence, log = scratch / "healthy/evidence", next((scratch / "healthy").glob("*.log"))
    dumped, whole, undumped = (json.loads(doctor(*files)) for files in ([evidence / "heap.hprof"], [evidence, log], [*evidence.glob("*.txt"), log]))
    check("the heap is analyzed", dumped["heaps"][0]["holders"] and dumped["heaps"][0]["max_heap_bytes"], dumped["heaps"])
    container = whole["summary"]["memory"][-1]
    check("the report shows the container about 80 % full", 0.75 < container["used_bytes"] / container["limit_bytes"] < 0.85, container)
    for report in (dumped, whole, undumped):
        check("there are only notes", all(finding["severity"] == "note" for finding in report["findings"]), report["headline"])
