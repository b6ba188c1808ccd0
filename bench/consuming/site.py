"""What the cases share: a broker, weir's packages, and the jars of frameworks."""

import argparse
import contextlib
import functools
import subprocess
from pathlib import Path
from typing import Any

import client
import paired
from weirtest import brokers, java_package, python_package, server_log
from weirtest.measure import MIB

# For all consumers of a process.
LIMIT_BYTES = 32 * MIB
# Bytes received, as a multiple of those delivered or of the stock consumer's.
MAX_TRAFFIC = 1.25
TIMEOUT_SECONDS = 600
SPRING = ["org.springframework.boot:spring-boot-starter:3.5.6", "org.springframework.kafka:spring-kafka:3.3.10", "org.slf4j:slf4j-api:2.0.17"]
FLINK = [*(f"org.apache.flink:flink-{name}:2.0.0" for name in ("streaming-java", "clients", "connector-base")),
         "org.apache.flink:flink-connector-kafka:4.0.0-2.0"]
DEPENDENCIES = {
    "SpringMembers": SPRING, "SpringBootSink": SPRING, "FlinkAligned": FLINK, "FlinkSink": FLINK,
    "MirrorMaker": ["org.apache.kafka:connect-mirror:3.9.2", "org.slf4j:slf4j-reload4j:1.7.36"],
}


class Site:
    """Each part is started or built when a case first uses it."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, options: argparse.Namespace) -> None:
        self.stack, self.directory, self.options = stack, directory, options
        self.limits = paired.limits_of(options)

    @functools.cached_property
    def broker(self) -> Any:
        settings = {"log.segment.delete.delay.ms": "500", "group.initial.rebalance.delay.ms": "3000", **brokers.NO_SYNCS}
        broker = brokers.Broker("weir", self.directory / "broker", settings, budget="256MiB")
        self.stack.callback(broker.kill)

        @self.stack.callback
        def check_log() -> None:
            if problems := server_log.check(broker):
                raise RuntimeError(problems)
        return broker

    @functools.cached_property
    def jar(self) -> Path:
        return Path(java_package.assemble(self.options.libraries.absolute() / "libweir_java.so"))

    @functools.cached_property
    def package(self) -> Path:
        return Path(python_package.assemble(self.directory / "package", self.options.libraries.absolute() / "libweir_python.so"))

    def class_path(self, main_class: str, *helpers: str) -> str:
        """Compiles a program of clients/ once."""
        path = f"{self.directory}:{jars_of(main_class)}/*"
        if not (self.directory / f"{main_class}.class").exists():
            subprocess.run([*brokers.JAVAC, "-cp", path, "-d", self.directory,
                            *(client.PEERS / f"{it}.java" for it in (main_class, *helpers))], check=True)
        return path


def java_for_memory() -> list[str]:
    """A JVM whose heap is resident from the start and grows only for live objects.

    Java 25 would grow it for garbage too, and the optimizing compiler's scratch memory would hide the rest."""
    return [brokers.java_17(), "-Xms32m", "-Xmn8m", "-XX:+AlwaysPreTouch", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]


def jars_of(program: str) -> Path:
    """The directory of the program's jars, which Maven fetches unless they are Kafka's."""
    if program not in DEPENDENCIES:
        return Path(brokers.INTEROP, "kafka-4.4.0/libs")
    home = Path(brokers.INTEROP, "consumer-frameworks", program)
    form = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
    pom = ("<project><modelVersion>4.0.0</modelVersion><groupId>weir</groupId><artifactId>bench</artifactId><version>1</version><dependencies>"
           + "".join(form.format(*it.split(":")) for it in DEPENDENCIES[program]) + "</dependencies></project>")
    if not (home / "done").exists():
        home.mkdir(parents=True, exist_ok=True)
        (home / "pom.xml").write_text(pom)
        subprocess.run(["mvn", "-q", "-B", "-f", home / "pom.xml", "dependency:copy-dependencies", "-DoutputDirectory=libs"], check=True)
        (home / "done").touch()
    return home / "libs"


def create_topic(bootstrap: str, topic: str, partitions: int) -> None:
    """Unlike `measure.make_topic`, it leaves the partitions empty."""
    subprocess.run([brokers.BINARY, "topic", "--create", "--topic", topic, "--partitions", str(partitions), "-b", bootstrap],
                   check=True, stdout=subprocess.DEVNULL)


def check_consumer(pid: int, is_weir: bool) -> None:
    if any(name in Path(f"/proc/{pid}/maps").read_text() for name in ("libweir_java", "weir/_native")) != is_weir:
        raise RuntimeError(f"process {pid} ran the wrong consumer: expected {'weir' if is_weir else 'the stock one'}")


def matching(names: list[str], text: str) -> list[str]:
    if not (selected := [it for it in names if text in it]):
        raise SystemExit(f"--only {text} matches none of: {'; '.join(names)}")
    return selected
