"""Starts Apache Kafka cheaply: a class-data-sharing archive for each release, and formatted directories from a cache.

`python3 -m weirtest.jvm` builds the archives, which the first test of a release would otherwise do."""

import base64
import contextlib
import fcntl
import functools
import hashlib
import shutil
import subprocess
import tempfile
import uuid
from pathlib import Path

from weirtest import brokers, frames
from weirtest.brokers import CACHE, QUICK
from weirtest.kit import check, equal, wait_until

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
SHARED_MEMORY = Path("/dev/shm")


def new_id():
    """A random id in Kafka's text form, which never begins with a dash."""
    return base64.urlsafe_b64encode(b"\x10" + uuid.uuid4().bytes[1:]).decode().rstrip("=")


def quick(release):
    """The `java_options` of a Kafka that lives for a minute or two. `release` is a version or a broker's kind."""
    return ["-XX:-UseG1GC", *QUICK, f"-XX:SharedArchiveFile={archive(release.removeprefix('kafka-'))}"]


def libs(version):
    return brokers.INTEROP / f"kafka-{version}" / "libs"


def children(pid):
    """The process ids of a weir process's child JVMs."""
    found = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found += map(int, (thread / "children").read_text().split())
    return found


def wait_gone(pids):
    """An orphan may stay a zombie, of which only the first thread is left."""
    def is_gone(pid):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            status = Path(f"/proc/{pid}/status").read_text()
            return "\nState:\tZ" in status and "\nThreads:\t1\n" in status
        return True
    wait_until(lambda: all(map(is_gone, pids)), f"the children {pids} end with weir")


def command(version, heap, options=None):
    """`java` for one release, up to the main class."""
    return [brokers.java_for(version), f"-Xmx{heap}", f"-Xms{heap}", *(options or quick(version)),
            f"-Dlog4j2.configurationFile={brokers.JAVA / 'log4j2.properties'}", f"-Dlog4j.configuration=file:{brokers.JAVA / 'log4j.properties'}",
            "-cp", f"{libs(version)}/*"]


@contextlib.contextmanager
def _lock(name):
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{name}.lock", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _digest(*parts):
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:12]


@functools.cache
def archive(version):
    """The classes that a combined node loads to serve a topic and a group."""
    path = brokers.class_archive(version)
    with _lock(path.stem):
        if not path.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
                dumped = Path(scratch, "classes.jsa")
                node = brokers.Broker(f"kafka-{version}", scratch, {"offsets.topic.num.partitions": 1}, heap="512m",
                                      java_options=["-XX:-UseG1GC", *QUICK, f"-XX:ArchiveClassesAtExit={dumped}"])
                brokers.STARTED.remove(node)
                _exercise(frames.Client(node.bootstrap))
                node.stop(600)
                check(dumped.exists(), f"the JVM wrote no archive:\n{node.tail()}")
                dumped.rename(path)
    return path


def _exercise(client):
    topic = {"name": "t", "partitions": 1, "replication": 1, "assignments": [], "configs": []}
    equal(client.call("CreateTopics", topics=[topic], timeout_ms=60_000, validate=False)["topics"][0]["error"], 0, "CreateTopics")
    wait_until(lambda: client.call("InitProducerId", transactional_id=None, timeout_ms=60_000)["error"] == 0, "a producer id")
    wait_until(lambda: client.fetch("t", 0, 0)[0] == 0, "a leader")
    client.produce({("t", 0): b""})
    wait_until(lambda: client.call("FindCoordinator", group="g")["error"] == 0, "a coordinator")
    wait_until(lambda: client.call("OffsetFetch", group="g", topics=None)["error"] == 0, "the offsets")


@contextlib.contextmanager
def metadata_home(fallback):
    """A directory for controllers' logs, in memory if there is room. A controller answers no heartbeat while its fsync waits behind
    other tests' writes, and then fences its brokers."""
    if not SHARED_MEMORY.is_dir() or shutil.disk_usage(SHARED_MEMORY).free < 1 << 30:
        yield fallback
        return
    with tempfile.TemporaryDirectory(prefix="weir-metadata-", dir=SHARED_MEMORY, ignore_cleanup_errors=True) as directory:
        yield Path(directory)


def write_meta_properties(directory, node_id, directory_id=None):
    """Formats a broker's log directory, which needs no other file."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "meta.properties").write_text(f"version=1\ncluster.id={CLUSTER_ID}\nnode.id={node_id}\ndirectory.id={directory_id or new_id()}\n")


def format_controllers(version, nodes, arguments, initial_controllers=None):
    """Formats the controllers' directories with one run of Kafka's storage tool, or none if its result is in the cache.

    `initial_controllers`: for a dynamic quorum, {node id: (address, directory id)}."""
    def run_tool(*more):
        done = subprocess.run([*command(version, "128m"), "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", nodes[0].file,
                               *arguments, *more], capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
        check(done.returncode == 0, f"kafka-storage format failed:\n{done.stdout}{done.stderr}")

    if initial_controllers:
        run_tool("--initial-controllers", ",".join(f"{node}@{address}:{directory}" for node, (address, directory) in initial_controllers.items()))
        template = nodes[0].data
    else:
        template = CACHE / f"{version}-{_digest(arguments)}"
        with _lock(template.name):
            if not template.exists():
                run_tool()
                partial = shutil.copytree(nodes[0].data, template.with_name(template.name + ".part"), dirs_exist_ok=True)
                partial.rename(template)
    for node in nodes:
        if node.data != template:
            shutil.copytree(template, node.data, dirs_exist_ok=True)
        write_meta_properties(node.data, node.id, initial_controllers and initial_controllers[node.id][1])


if __name__ == "__main__":
    for release in brokers.KAFKA_VERSIONS:
        print(archive(release))
