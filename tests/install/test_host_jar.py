"""The committed jar that the binary embeds holds exactly what its sources compile to."""

import zipfile

import pytest

from weirtest.brokers import ROOT
from weirtest.kit import check, equal


def entries(path):
    with zipfile.ZipFile(path) as jar:
        return {(entry.filename, jar.read(entry)) for entry in jar.infolist()}


@pytest.mark.jvm
def test_the_committed_jar_equals_a_rebuilt_one(test):
    test.run(ROOT / "jvm/build-jar.sh", test.scratch / "host.jar")
    committed, rebuilt = entries(ROOT / "jvm/host.jar"), entries(test.scratch / "host.jar")
    classes = [name for name, _ in rebuilt if name.endswith(".class")]
    check("weir/host/Main.class" in classes, classes)
    equal(sorted({name for name, _ in committed ^ rebuilt}), [], "entries that differ (run jvm/build-jar.sh with JDK 17)")
    test.prove(f"all {len(classes)} classes and the other entries are equal, byte for byte")
