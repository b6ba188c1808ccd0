"""The jar of the Java consumer's tests."""

import pytest

from weirtest import java_package


@pytest.fixture(scope="session")
def weir_jar():
    """For `-javaagent:`, or the start of a class path."""
    return java_package.assemble()
