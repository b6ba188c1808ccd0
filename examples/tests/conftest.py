"""A pytest fixture that gives each test a broker of its own."""

import subprocess
from collections.abc import Iterator

import pytest


@pytest.fixture
def bootstrap_server() -> Iterator[str]:
    command = ["weir", "server", "--temporary", "--log-level", "warn", "--override", "create.topics=orders:3"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as broker:
        try:
            assert broker.stdout
            address = broker.stdout.readline().strip()
            assert address, "weir has not started; its log says why"
            yield address
        finally:
            broker.terminate()
