"""Lists what programs can rely on in the Java and Python consumers of this checkout, one fact per line."""

import os
import re
import subprocess
import sys
import zipfile

from compat import agent
from weirtest import java_package, python_package

# It runs in a process of its own, because the package replaces classes of confluent-kafka.
DESCRIBE_PYTHON = """
import inspect, weir
def describe(path, item):
    print(path)
    if inspect.isfunction(item) or inspect.ismethoddescriptor(item):
        parameters = [it for it in inspect.signature(item).parameters.values() if it.name not in ("self", "_")]
        for position, it in enumerate(parameters):
            if it.kind <= it.POSITIONAL_OR_KEYWORD:
                print(path, "takes argument", position, *([] if it.kind == it.POSITIONAL_ONLY else [it.name]))
            if it.kind > it.POSITIONAL_ONLY:
                print(path, "takes", it.name)
            if it.default is not it.empty:
                print(path, "defaults", it.name, "to", repr(it.default))
    elif inspect.isclass(item):
        for name in dir(item):
            if not name.startswith("_") or name in ("__init__", "__enter__", "__exit__", "__len__", "__del__") and name in vars(item):
                describe(f"{path}.{name}", getattr(item, name))
for name in weir.__all__:
    describe(f"weir.{name}", getattr(weir, name))
for name, value in weir.status().items():
    print("weir.status() has", name, "of", type(value).__name__)
"""
# System properties, consumer properties, metrics and MBean names are string constants of the classes, and so are two of the agent's packages.
JAVA_NAMES = re.compile(r"^ +#\d+ = String +#\d+ +// (weir\.(?!agent\.(?:core)?$)[a-z.]*|weir:type=\w+|(?:buffer|memory)[.-][a-z.-]+)$", re.MULTILINE)


def output(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=True, **options).stdout


def python_facts(test):
    environment = {**os.environ, "PYTHONPATH": str(python_package.assemble(test.scratch / "python"))}
    yield from (f"python: {line}" for line in output(sys.executable, "-P", "-c", DESCRIBE_PYTHON, env=environment).splitlines())
    usage = output(sys.executable, "-P", "-m", "weir", "--help", env=environment)
    yield from (f"python -m weir: flag {flag}" for flag in re.findall(r"^  (-[\w-]+)", usage, re.MULTILINE))


def java_facts():
    jar = java_package.assemble()
    with zipfile.ZipFile(jar) as archive:
        classes = [name.removesuffix(".class") for name in archive.namelist() if name.endswith(".class") and "/asm/" not in name]
        yield from (f"java: manifest {line}" for line in archive.read("META-INF/MANIFEST.MF").decode().splitlines() if line.startswith("Premain"))
    yield from (f"java: name {name}" for name in JAVA_NAMES.findall(output("javap", "-v", "-cp", jar, *classes)))


def facts(test):
    yield from python_facts(test)
    yield from java_facts()
    yield from agent.application_facts(test, java_package.assemble(), "java agent")
