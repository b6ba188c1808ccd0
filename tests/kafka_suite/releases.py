"""The jars of each Kafka release: the classes in them that start a broker, and the shim that is compiled against them."""

import fcntl
import functools
import hashlib
import re
import subprocess
import tempfile
import zipfile
from pathlib import Path

from weirtest.brokers import INTEROP

HOME = INTEROP / "kafka-suite"
LATEST = "4.4.0"
# The directories of `shim` that each release uses.
SHIMS = {LATEST: ("core", "brokers", LATEST), "4.0.2": ("core", "brokers", "4.0.2"), "3.9.2": ("core", "3.9.2")}
HARNESS = re.compile(r".*\.(QuorumTestHarness|ClusterInstance|ClusterTest|KafkaClusterTestKit|EmbeddedKafkaCluster)")
# The older releases supply the tests whose jars are no longer published.
SCOPE = {
    LATEST: r"(?!.*\.connect\.).*|.*\.(ExactlyOnceSource|InternalTopics)IntegrationTest",
    # The share consumer of 4.0 speaks a preview of its protocol, which Kafka 4.1 removed.
    "4.0.2": r"(?!.*ShareConsumer)(integration\.)?kafka\.(api|admin|clients|coordinator|test)\..*|.*\.CreateTopicsRequestTest",
    "3.9.2": r".*\.streams\.integration\..*(Eos|EOS|Restore|SourceTopicRestart).*",
}
# The class of this name in the latest release tests something else.
NAMESAKES = {"DeleteTopicTest"}


class UsageError(Exception):
    pass


def jars(release: str) -> list[Path]:
    found = sorted((HOME / release / "libs").glob("*.jar"))
    if not found:
        raise UsageError(f"the jars of Kafka {release} are missing: run tests/kafka_suite/setup.sh --full")
    return found


def simple_name(name: str) -> str:
    return name.rpartition(".")[2]


@functools.cache
def integration_classes(release: str) -> list[str]:
    """The test classes that refer to a harness, directly or through other classes."""
    references: dict[str, set[str]] = {}
    for path in jars(release):
        if "-test" not in path.name:
            continue
        with zipfile.ZipFile(path) as jar:
            for entry in jar.namelist():
                if entry.endswith(".class"):
                    # A nested class counts as a part of its outer class, unless it is a test class itself.
                    outer = re.sub(r"\$(?!\w+Test$).*", "", entry.removesuffix(".class")).replace("/", ".")
                    names = set(re.findall(rb"kafka/[\w/]+", jar.read(entry)))
                    references.setdefault(outer, set()).update(name.decode().replace("/", ".") for name in names)
    found = set(filter(HARNESS.fullmatch, references))
    while True:
        targets = {name[name.find("kafka."):] for name in found}
        # Unit tests use the utility classes too.
        users = {name for name, used in references.items() if used & targets and not name.endswith("Utils")}
        if users <= found:
            return sorted(name for name in found if name.endswith("Test") and not HARNESS.fullmatch(name))
        found |= users


def suite_classes(release: str) -> list[str]:
    """The classes of a whole run. One that the latest release also has runs only there."""
    newer = set() if release == LATEST else set(map(simple_name, integration_classes(LATEST))) - NAMESAKES
    return [name for name in integration_classes(release) if re.fullmatch(SCOPE[release], name) and simple_name(name) not in newer]


def shim(release: str) -> Path:
    """The Java agent, which is compiled if its sources have changed."""
    sources = [source for directory in SHIMS[release] for source in sorted((Path(__file__).parent / "shim" / directory).glob("*.java"))]
    classpath = ":".join(map(str, jars(release)))
    agent = HOME / release / f"shim-{hashlib.sha256(b''.join(map(Path.read_bytes, sources))).hexdigest()[:16]}.jar"
    with open(agent.with_suffix(".lock"), "w") as lock, tempfile.TemporaryDirectory() as classes:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not agent.exists():
            options = ["-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "--release", "17", "-proc:none", "-nowarn", "-cp", classpath, "-d", classes]
            if subprocess.run(["javac", *options, *sources], check=False).returncode:
                raise UsageError(f"the shim does not compile against Kafka {release}")
            with zipfile.ZipFile(agent.with_suffix(".new"), "w") as jar:
                jar.writestr("META-INF/MANIFEST.MF", "Premain-Class: weir.suite.Agent\n")
                jar.writestr("META-INF/services/org.junit.jupiter.api.extension.Extension", "weir.suite.Evidence\n")
                jar.writestr("META-INF/services/weir.suite.Extension",
                             "".join(f"weir.suite.{source.stem}\n" for source in sources if "implements Extension" in source.read_text()))
                for file in Path(classes).rglob("*.class"):
                    jar.write(file, file.relative_to(classes))
            agent.with_suffix(".new").rename(agent)
    return agent
