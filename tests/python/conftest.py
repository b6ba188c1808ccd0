"""The assembled package, and a broker for each module."""

import pytest

from python import support
from weirtest import brokers, python_package


@pytest.fixture(scope="session")
def package(tmp_path_factory):
    return python_package.assemble(tmp_path_factory.mktemp("python"))


@pytest.fixture(scope="module")
def bootstrap(module_scratch):
    with brokers.shared("weir", support.PROPERTIES, module_scratch / "weir", budget="256MiB") as broker:
        yield broker.bootstrap


@pytest.fixture
def t(request, scratch, package, bootstrap):
    return support.Test(bootstrap, scratch, package, request.config.option.full)
