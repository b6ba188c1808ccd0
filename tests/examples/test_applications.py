"""The commands of the Java and Python examples work. The builds of the agent and of the Python package come from the tests."""

import shutil
import sys

import pytest

from manual.test_commands import Terminal
from weirtest import agent, brokers, python_package
from weirtest.kit import equal
from weirtest.weir import Weir, read_all


def follow(test, server, name, build, variables=None):
    directory = shutil.copytree(brokers.ROOT / "examples" / name, test.scratch / "examples" / name, ignore=shutil.ignore_patterns("target"))
    terminal = Terminal(test, directory, {"localhost:9092": server.bootstrap, build: "true"}, variables)
    terminal.follow((directory / "README.md").read_text("utf-8"))
    return terminal.count


def provide_python(test):
    (path := test.scratch / "bin").mkdir()
    (path / "python").write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    (path / "python").chmod(0o755)


@pytest.mark.jvm
def test_java(test):
    server = Weir(test, overrides={"num.partitions": 1})
    (built := test.scratch / "agent/target").mkdir(parents=True)
    shutil.copy(agent.jar(), built)
    count = follow(test, server, "java", "mvn --quiet --file ../../agent package")
    equal([value for _, value in read_all(server, "orders-copy")], [b"%d" % it for it in range(1, 100_001)], "the copy")
    test.prove(f"the {count} commands of the Java example copy a topic under a limit")


@pytest.mark.slow
def test_python(test):
    variables = {"PYTHONPATH": str(python_package.assemble(test.scratch / "package"))}
    provide_python(test)
    count = follow(test, Weir(test), "python", "pip install confluent-kafka ../../bindings/python", variables)
    test.prove(f"the {count} commands of the Python example read a topic under a limit")


@pytest.mark.jvm
@pytest.mark.seconds(20)
def test_fixtures_for_tests(test):
    provide_python(test)
    count = follow(test, Weir(test), "tests", "pip install pytest confluent-kafka")
    test.prove(f"the {count} commands of the example run a pytest test and a JUnit test, each on a temporary broker")
