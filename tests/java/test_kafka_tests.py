"""Kafka 3.9.2's own PlaintextConsumer*Test classes, against weir: with weir's consumer, and with Kafka's under the agent's option memory.

WEIR_KAFKA_TESTS, a regular expression, selects cases by name.
One test is left out because it needs ZooKeeper: testAssignAndConsumeWithLeaderChangeValidatingPositions."""

import os
import re
import subprocess

import pytest

from java.launcher import Launcher
from weirtest import agent, brokers
from weirtest.kit import check
from weirtest.weir import Weir

pytestmark = pytest.mark.jvm

CLASSES = [f"PlaintextConsumer{name}Test" for name in ("", "Assign", "Assignors", "Callback", "Commit", "Fetch", "Poll", "Subscription")]
# Most of Kafka's tests have timeouts of a few seconds. These wait for a minute, and join no group.
PATIENT = ["PlaintextConsumerTest.testSeek[classic]", "PlaintextConsumerTest.testHeadersSerializerDeserializer[classic]",
           "PlaintextConsumerTest.testPartitionPauseAndResume[consumer]", "PlaintextConsumerTest.testFetchOffsetsForTime[classic]",
           "PlaintextConsumerTest.testConsumeMessagesWithLogAppendTime[consumer]", "PlaintextConsumerTest.testListTopics[classic]",
           "PlaintextConsumerAssignTest.testAssignAndConsumeFromCommittedOffsets[classic]",
           "PlaintextConsumerAssignTest.testAssignAndConsumeSkippingPosition[consumer]"]
# As in Kafka's AbstractConsumerTest, but for the heartbeats of KIP-848: with the default of 5 s, a rebalance takes all of a test's 10 s.
BROKER = {"num.partitions": 1, "offsets.topic.num.partitions": 1, "group.min.session.timeout.ms": 100, "group.max.session.timeout.ms": 60000,
          "group.initial.rebalance.delay.ms": 10, "group.consumer.min.heartbeat.interval.ms": 500, "group.consumer.heartbeat.interval.ms": 500,
          **brokers.NO_RETENTION}


class Runner:
    """One JVM for many cases; acceptance/KafkaTests.java describes its commands."""

    def __init__(self, test, jar, options=()):
        self.test, self.launcher = test, Launcher(test, jar)
        java = self.launcher.command("3.9.2", options=options, jars="kafka-tests")
        self.closed_address = f"127.0.0.1:{brokers.free_port()}"
        with open(test.scratch / "jvm.log", "wb") as log:
            self.process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *java, "KafkaTests"],
                                            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)

    def ask(self, command):
        print(command, file=self.process.stdin, flush=True)
        response = self.process.stdout.readline()
        check(response, f"the JVM ended during '{command}'")
        return response.strip()

    def run(self, cases):
        """Runs each case against a new broker."""
        failures = []
        for case in cases:
            server = Weir(self.test, re.sub(r"\W", "-", case), overrides=BROKER)
            result = self.ask(f"run {case} {server.bootstrap} {self.closed_address}")
            while result == "restart":
                server.stop()
                server.start()
                result = self.ask("")
            server.lives()
            server.kill()
            print(case, result, flush=True)
            failures += [f"{case} {result}"] * (result != "passed")
        check(not failures, f"{len(failures)} of {len(cases)} cases failed:\n" + "\n".join(failures))
        self.launcher.check_consumer()
        self.test.prove(f"{len(cases)} of Kafka's cases pass with {self.launcher}")


@pytest.mark.seconds(15)
def test_some_cases(test, weir_jar):
    Runner(test, weir_jar).run(PATIENT)


@pytest.mark.seconds(15)
def test_some_cases_on_kafkas_consumer_under_the_option_memory(test):
    Runner(test, None, [agent.flag("memory=auto")]).run(PATIENT)


@pytest.mark.full
@pytest.mark.alone
@pytest.mark.seconds(120)
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", CLASSES)
@pytest.mark.parametrize("consumer", ["weir", "stock-under-memory"])
def test_class(test, weir_jar, name, consumer):
    runner = Runner(test, weir_jar) if consumer == "weir" else Runner(test, None, [agent.flag("memory=auto")])
    cases = [case for case in runner.ask(f"list {name}").split() if re.search(os.environ.get("WEIR_KAFKA_TESTS", ""), case)]
    if not cases:
        pytest.skip(f"WEIR_KAFKA_TESTS matches no case of {name}")
    runner.run(cases)
