"""What the client's tests share: the brokers' properties and built programs.

    @on(*ALL)
    def test_topic_commands(t):
        listed = t.run(t.weir, "topic", "--bootstrap-server", t.bootstrap, "--list")

runs on weir and on both Kafka releases. Tests share each Kafka, so they use names from t.name and t.topic. A test that stops or
reconfigures a broker starts its own."""

import functools
import json
import os
import subprocess

import pytest

from weirtest import brokers, kit

WEIR, KAFKA_3, KAFKA_4 = "weir", "kafka-3.9.2", "kafka-4.4.0"
ALL = (WEIR, KAFKA_3, KAFKA_4)
# The release whose tools t.tool runs.
TOOLS = "4.4.0"
EXAMPLES = ("admin", "peer", "rebalance", "transactions")

PROPERTIES = {
    **brokers.NO_RETENTION,
    "offsets.topic.num.partitions": 2,
    "group.min.session.timeout.ms": 500,
    "group.consumer.min.heartbeat.interval.ms": 100,
    "group.consumer.heartbeat.interval.ms": 200,
    "group.consumer.assignment.interval.ms": 0,
    "message.max.bytes": 100 << 20,
    "socket.request.max.bytes": 128 << 20,
}
KAFKA_PROPERTIES = {
    **PROPERTIES,
    # A node whose controller waits for an fsync would fence itself.
    "broker.session.timeout.ms": 600_000,
    "transaction.state.log.num.partitions": 2,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 500,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
    "log.index.size.max.bytes": 1 << 20,
}


def on(*kinds, full=()):
    """Runs a test once for each of these brokers, which `t` then names; for those in `full` only with --full."""
    def marks(kind):
        shared = [] if kind == WEIR else [pytest.mark.jvm, pytest.mark.xdist_group(kind)]
        return shared + ([pytest.mark.full] if kind in full else [])
    return pytest.mark.parametrize("t", [pytest.param(kind, marks=marks(kind)) for kind in kinds], indirect=True)


@functools.cache
def programs():
    """The client's test binary and examples, by name. The whole workspace is named so that Cargo reuses the build of its tests."""
    arguments = ("--profile", os.environ["WEIR_PROFILE"], "--workspace", "--test=real", *(f"--example={name}" for name in EXAMPLES))
    done = subprocess.run(["cargo", "build", "--message-format", "json-render-diagnostics", *arguments], cwd=brokers.ROOT,
                          stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    kit.check(done.returncode == 0, "cargo build failed:\n", done.stderr[-4000:])
    found = {}
    for message in map(json.loads, done.stdout.splitlines()):
        if message.get("executable"):
            target = message["target"]
            is_ours = message["manifest_path"] == str(brokers.ROOT / "client" / "Cargo.toml")
            if is_ours and target["kind"] in (["test"], ["example"]):
                found[target["name"]] = message["executable"]
    return found


class Test(kit.Test):
    """Adds `kind`, the kind of the broker at `bootstrap`."""

    weir = str(brokers.BINARY)

    def __init__(self, kind, bootstrap, scratch, full):
        super().__init__(bootstrap, scratch, {}, full)
        self.kind = kind

    def program(self, name):
        return programs()[name]
