"""The committed jar that the binary embeds holds exactly what its sources compile to."""

import zipfile

import pytest

from weirtest import jvm
from weirtest.brokers import ROOT
from weirtest.kit import check, equal


def entries(path):
    with zipfile.ZipFile(path) as jar:
        return {(entry.filename, jar.read(entry)) for entry in jar.infolist()}


@pytest.mark.jvm
def test_the_committed_jar_equals_a_rebuilt_one(test):
    test.run(ROOT / "crates/jvm/build-jar.sh", test.scratch / "host.jar")
    committed, rebuilt = entries(ROOT / "crates/jvm/host.jar"), entries(test.scratch / "host.jar")
    classes = [name for name, _ in rebuilt if name.endswith(".class")]
    check("weir/host/Main.class" in classes, classes)
    equal(sorted({name for name, _ in committed ^ rebuilt}), [], "entries that differ (run crates/jvm/build-jar.sh with JDK 25)")
    test.prove(f"all {len(classes)} classes and the other entries are equal, byte for byte")


@pytest.mark.jvm
@pytest.mark.seconds(4)
def test_a_stream_that_never_closes_blocks_no_read(test):
    class_path = f"{ROOT / 'crates/jvm/host.jar'}:{jvm.libs('3.9.2')}/*:{test.scratch}"
    test.run("javac", "-proc:none", "-cp", class_path, "-d", test.scratch, ROOT / "tests/install/HungClose.java")
    test.run("timeout", "30", "java", "-cp", class_path, "weir.host.HungClose")
    test.prove("a read opens its stream while the close() of an idle stream hangs")
