"""The tests of franz-go's package kgo."""

import contextlib
import re

import pytest

from upstream import servers
from upstream.lists import Listing, each_test
from weirtest import kit
from weirtest.encrypted import SECRET, USER

pytestmark = [pytest.mark.external, pytest.mark.seconds(60), pytest.mark.xdist_group("franz-go")]


def run(names, server, logs):
    # The authors' default of 500,000 records takes ten times as long.
    environment = {"KGO_SEEDS": server.bootstrap, "KGO_TEST_RF": "1", "KGO_TEST_RECORDS": "50000", "KGO_LOG_LEVEL": "none", **dict(server.environment)}
    command = [servers.UPSTREAM / "kgo.test", "-test.run", f"^({'|'.join(names)})$", "-test.v", "-test.timeout", "880s", "-test.parallel", "4"]
    kit.run_to_end(command, logs / "output.log", 900, logs, environment)
    output = (logs / "output.log").read_text(errors="replace")
    return {name: "" if state == "PASS" else f"{state}; the output ends:\n{output[-1500:]}"
            for state, name in re.findall(r"^--- (PASS|FAIL|SKIP): (\w+) \(", output, re.MULTILINE)}


@contextlib.contextmanager
def with_sasl(config, test):
    with servers.secured(config, test) as listeners:
        address = listeners.addresses["SASL"]
        yield servers.Server(address, environment=(
            ("KGO_TEST_SCRAM_SEEDS", address), ("KGO_TEST_SCRAM", f"{USER}:{SECRET}"), ("KGO_TEST_OAUTH_SEEDS", address)))


# The ETL tests have their own process, because their many clients would delay the tests with short deadlines.
@each_test(Listing("franz-go", servers.plaintext(servers.QUICK_HEARTBEATS), run, lambda name: name in ("TestGroupETL", "TestTxnEtl")),
           Listing("franz-go-share", servers.plaintext(servers.SHARE_GROUPS), run, marks=(pytest.mark.full,)),
           Listing("franz-go-sasl", with_sasl, run, marks=(pytest.mark.own_broker,)))
def test_upstream(problem):
    assert not problem, problem
