"""Which waits and errors reach an application with Java's client, librdkafka or franz-go: the claims of docs/reference/refusals.md.

Each library has a program that reads lines `NAME OPERATION` and runs them concurrently, with default timeouts and retries, on the topic
`t`. It prints `NAME ok` or `NAME ERROR`. NAME is the client id, the group and the transactional id of a client that stays open."""

import contextlib
import subprocess
import sys
import time
from pathlib import Path

import pytest

from faults.test_slow_disk import SMALL
from weirtest import brokers
from weirtest.error_codes import ErrorInjector
from weirtest.kit import check, equal, wait_until
from weirtest.slow_disk import Volume
from weirtest.weir import Weir

pytestmark = [pytest.mark.jvm, pytest.mark.full, pytest.mark.seconds(60)]

LIBRARIES = JAVA, LIBRDKAFKA, FRANZ = "java", "librdkafka", "franz"
ERROR_SECONDS = 5
# The injector's API, level and code; the operation; the libraries that pass the error to the application.
ERRORS = [
    *((f"Produce.partitions.{code}", "produce", []) for code in (6, 7, 19, 20, 56)),
    ("Metadata.topics.3", "produce", []),
    ("InitProducerId.top.14", "transact", []),
    ("InitProducerId.top.15", "transact", []),
    ("EndTxn.top.14", "transact", []),
    ("EndTxn.top.15", "transact", []),
    *((f"Fetch.partitions.{code}", "consume", []) for code in (6, 9, 56)),
    *((f"ListOffsets.partitions.{code}", "consume", []) for code in (7, 56, 78)),
    ("OffsetCommit.partitions.14", "commit", [LIBRDKAFKA]),
    ("OffsetCommit.partitions.15", "commit", [LIBRDKAFKA]),
    ("CreateTopics.topics.56", "create", LIBRARIES),
    # These close all connections of a new client, which franz-go takes for wrong TLS or SASL settings.
    ("ApiVersions.close.0", "produce", [FRANZ]),
    ("Metadata.close.0", "produce", [FRANZ]),
    ("Produce.close.0", "produce", []),
    ("Fetch.close.0", "consume", []),
    ("OffsetCommit.close.0", "commit", [LIBRDKAFKA]),
]


class Applications(contextlib.ExitStack):
    """The programs of all libraries."""

    def __init__(self, test, bootstrap):
        super().__init__()
        commands = {JAVA: [*brokers.java_command("4.4.0"), Path(__file__).with_name("Calls.java"), bootstrap],
                    LIBRDKAFKA: [sys.executable, Path(__file__).with_name("calls.py"), bootstrap],
                    FRANZ: [brokers.INTEROP / "bin" / "franz", bootstrap, "calls"]}
        self.processes, self.running = {}, 0
        for library, command in commands.items():
            with open(test.scratch / f"{library}.err", "wb") as log:
                self.processes[library] = self.enter_context(subprocess.Popen(
                    [*brokers.DIE_WITH_PARENT, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True))
            self.callback(self.processes[library].kill)

    def begin(self, operations):
        self.running = len(operations)
        for library, process in self.processes.items():
            for name, operation in operations.items():
                print(f"{name}.{library} {operation}", file=process.stdin, flush=True)

    def expect_failures(self, *names):
        """Waits for the operations that have begun."""
        results = dict(it.stdout.readline().strip().split(" ", 1) for it in self.processes.values() for _ in range(self.running))
        failed = {name for name, result in results.items() if result != "ok"}
        check(failed == set(names), "unexpected results:", *(f"\n{name}: {results[name]}" for name in sorted(failed ^ set(names))))

    def run(self, operations):
        self.begin(operations)
        self.expect_failures()


def with_a_record(test, overrides=None, data=None):
    server = Weir(test, data=data, overrides={"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1, **(overrides or {})})
    client = server.wire()
    equal((client.create_topic("t"), client.produce("t", 0, SMALL)), (0, (0, 0)), "the first record")
    wait_until(lambda: client.find_coordinator("g") == 0, "a coordinator")
    return server


@pytest.mark.root
@pytest.mark.parametrize("times_out", [False, True])
def test_clients_during_a_disk_pause(test, times_out):
    overrides, seconds = ({"log.dir.hang.timeout.ms": 1000}, ERROR_SECONDS) if times_out else ({}, 14)
    if times_out:
        test.expect_errors("the disk does not respond")
    with Volume(test.scratch / "volume") as volume:
        server = with_a_record(test, overrides, volume.path / "logs")
        with Applications(test, server.bootstrap) as applications:
            applications.callback(server.kill)
            applications.run({"producer": "produce", "member": "consume", "transactor": "transact"})
            with volume.frozen():
                applications.begin({"producer": "produce", "member": "commit", "transactor": "transact", "new-producer": "produce",
                                    "new-member": "consume", "new-transactor": "transact"})
                if times_out:
                    server.said_soon("requests no longer wait")
                time.sleep(seconds)
            applications.expect_failures(*[f"member.{LIBRDKAFKA}"] * times_out)
    test.prove("only librdkafka's commit fails when a directory times out" if times_out else f"no call fails during a pause of {seconds} s")


def test_consumers_of_a_refused_group_join_later(test):
    server = with_a_record(test, {"max.groups": len(LIBRARIES)})
    client = server.wire()
    for group in LIBRARIES:
        wait_until(lambda group=group: client.commit(group, "t", 0, 1) == 0, "a group")
    with Applications(test, server.bootstrap) as applications:
        applications.run({"producer": "produce"})
        applications.begin({"member": "consume"})
        server.said_soon("max.groups")
        time.sleep(ERROR_SECONDS)
        client.call("DeleteGroups", groups=list(LIBRARIES))
        applications.expect_failures()
    test.prove("all consumers join once there is capacity for their groups")


# librdkafka sends a commit three times, and at times three more after it has found its coordinator again.
@pytest.mark.parametrize(("operations", "times"), [("produce", 4), ("consume", 4), ("transact create", 4), ("commit", 6)])
def test_the_errors_that_clients_retry(test, operations, times):
    server, errors = with_a_record(test), [it for it in ERRORS if it[1] in operations.split()]
    with ErrorInjector(server.port, times) as proxy, Applications(test, proxy.address) as applications:
        applications.run({name: "consume" for name, operation, _ in errors if operation == "commit"})
        applications.begin({name: operation for name, operation, _ in errors})
        applications.expect_failures(*(f"{name}.{library}" for name, _, libraries in errors for library in libraries))
        equal({f"{name}.{library}" for name, _, _ in errors for library in LIBRARIES} - proxy.injected, set(), "clients that got no error")
    test.prove(f"{len(errors)} errors, each in {times} responses, have the documented results")
