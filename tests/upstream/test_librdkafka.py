"""The tests of librdkafka. A name is `TEST`, or `TEST/TEXT` for the subtests whose function or title contains TEXT."""

import functools
import re
import shlex
import subprocess

import pytest

from upstream import servers
from upstream.lists import HERE, Listing, each_test
from weirtest import brokers, kit

HOME = servers.UPSTREAM / "librdkafka"
LIMIT_S = 900
# 0101 only prints its assertions about the replica that it read from.
PRINTED_FAILURE = re.compile(r"rxbytes was not highest.*|expecting (?:rxbytes|three replicas|message value size).*|message consumed out of order")

pytestmark = [pytest.mark.jvm, pytest.mark.seconds(200), pytest.mark.xdist_group("librdkafka")]


def process(name):
    """The runner selects tests by number. One that crashes or hangs takes no other number along."""
    return name[:4], name.partition("/")[2]


def kafka_home(logs):
    home = servers.kafka_home(logs / "kafka", topics="TopicCommand", acls="AclCommand")
    # The suite's Java programs are compiled at their first use, so its call of make does nothing (MAKEFLAGS).
    launcher = home / "bin" / "kafka-run-class.sh"
    classes, libs = shlex.quote(str(logs / "classes")), shlex.quote(str(brokers.INTEROP / "kafka-4.4.0" / "libs" / "*"))
    launcher.write_text(f'#!/bin/sh\n[ -e {classes}/"$1".class ] || javac -nowarn -proc:none -d {classes} -cp {libs} "$CLASSPATH/$1.java"\n'
                        f'exec {shlex.join(brokers.java_command("4.4.0"))} -cp {classes}:{libs} "$@"\n')
    launcher.chmod(0o755)
    return home


def run(names, server, logs, quick=False, scenario="default", protocol="classic", one_replica=False, release="4.1.0"):
    number, part = process(names[0])
    # The multiplier is for a busy machine; few tests that pass wait for it.
    (logs / "test.conf").write_text("\n".join([f"bootstrap.servers={server.bootstrap}", "test.timeout.multiplier=3", "test.topic.random=true",
                                               *server.client, ""]))
    if one_replica:
        subprocess.run(["gcc", "-shared", "-fPIC", "-o", logs / "one_replica.so", HERE / "one_replica.c", "-ldl"], check=True)
    # With CI set, the suite only warns when a call is slower than it expects.
    environment = {"RDKAFKA_TEST_CONF": str(logs / "test.conf"), "TEST_LEVEL": "2", "TEST_KAFKA_VERSION": release, "CI": "true", "MAKEFLAGS": "-n",
                   "LD_LIBRARY_PATH": f"{HOME / 'src'}:{HOME / 'src-cpp'}", "LD_PRELOAD": str(logs / "one_replica.so") if one_replica else "",
                   "KAFKA_PATH": str(kafka_home(logs)), "BROKERS": server.bootstrap, "TEST_CONSUMER_GROUP_PROTOCOL": protocol,
                   "TESTS": number, **({"SUBTESTS": part} if part else {}), **dict(server.environment)}
    code = kit.run_to_end(["./test-runner", "-p1", *["-Q"] * quick, "-L", "-s", scenario], logs / "output.log", LIMIT_S, HOME / "tests", environment)
    output = re.sub(r"\x1b\[[0-9;]*m", "", (logs / "output.log").read_text(errors="replace"))
    rows = {name: row for name, *row in re.findall(r"^\| *(\w+) *\| *(\w+) *\| *([\d.]+)s *\|(.*)$", output, re.MULTILINE)}

    def problem(test):
        if test not in rows:
            return f"{f'it did not end within {LIMIT_S} s' if code is None else f'it exited with {code}'}; the output ends:\n{output[-1500:]}"
        state, seconds, message = rows[test]
        if state != "PASSED":
            return "\n".join([f"{state}: {message.strip()}", *re.findall(r"^### Test .*|^Test assertion failed: .*", output, re.MULTILINE)[:4]])
        # In quick mode some tests leave out all of their subtests.
        if float(seconds) == 0 or part and ": PASS (" not in output:
            return "it did nothing"
        return "\n".join(PRINTED_FAILURE.findall(output))
    return {name: problem(name.partition("/")[0]) for name in names}


def listing(name, server, *marks, **options):
    return Listing(f"librdkafka-{name}", server, functools.partial(run, **options), process, marks)


OWN = pytest.mark.own_broker
# The client renews a session at 90 %. The consumer's test hangs unless it has a backlog at the end, which the delay ensures.
REAUTHENTICATION = {"connections.max.reauth.ms": "20000", "group.initial.rebalance.delay.ms": "3000"}
OAUTH = ("sasl.mechanism=OAUTHBEARER", "sasl.oauthbearer.config=principal=admin")
# Some tests expect members that start together to meet in the first generation.
TOGETHER = servers.plaintext({"group.initial.rebalance.delay.ms": "3000"})
CLASSIC = servers.plaintext({"group.initial.rebalance.delay.ms": "1000"})
TRANSACTIONS = servers.plaintext({})


# The lists with the longest tests come first.
@each_test(
    listing("one-replica-full", TRANSACTIONS, pytest.mark.full, one_replica=True),
    listing("one-replica", TRANSACTIONS, one_replica=True),
    listing("share", servers.plaintext(servers.SHARE_GROUPS), pytest.mark.full, one_replica=True, release="4.4.0"),
    listing("share-sasl", servers.sasl(servers.SHARE_GROUPS | REAUTHENTICATION), OWN, pytest.mark.full, one_replica=True, release="4.4.0"),
    listing("share-oauth", servers.sasl(servers.SHARE_GROUPS | REAUTHENTICATION, *OAUTH), OWN, pytest.mark.full, one_replica=True, release="4.4.0"),
    listing("acls", servers.plaintext(servers.ACLS), OWN, quick=True),
    listing("sasl", servers.sasl(servers.ACLS), OWN, quick=True),
    listing("oauth", servers.sasl(REAUTHENTICATION, *OAUTH), OWN),
    listing("whole", TOGETHER),
    listing("consumer", servers.plaintext(servers.QUICK_HEARTBEATS), quick=True, protocol="consumer"),
    listing("quick", CLASSIC, quick=True),
    listing("cluster-noautocreate", servers.three_brokers, OWN, scenario="noautocreate"),
    listing("cluster", servers.three_brokers, OWN),
    listing("tls", servers.tls, OWN),
    listing("reauthentication", servers.sasl(REAUTHENTICATION), OWN, one_replica=True),
    listing("oidc", servers.oidc, OWN, one_replica=True, release="4.4.0"),
    listing("noautocreate", servers.plaintext({"auto.create.topics.enable": "false"}), scenario="noautocreate"))
def test_upstream(problem):
    assert not problem, problem
