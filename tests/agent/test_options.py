"""The agent's options, without a JVM that has the agent."""

import pytest

from weirtest import agent

pytestmark = pytest.mark.jvm


def test_sizes_and_the_option_memory(test):
    test.driver("java", *agent.QUICK, "-ea", "-cp", f"{agent.jar().parent}/tests:{agent.jar()}", "weir.agent.core.OptionChecks", test.seed)
