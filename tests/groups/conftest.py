"""The JVM that runs Kafka's tools."""

import pytest

from weirtest.hosts import Hosts


@pytest.fixture
def with_tools(test, tmp_path):
    hosts = Hosts(tmp_path, ["4.4.0"])
    test.hosts.update(hosts.ports)
    yield
    hosts.stop()
