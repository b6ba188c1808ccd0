"""Apache Kafka's own tests of produce, fetch, compaction and tiered storage, on Kafka's broker with the agent's option heap."""

import os
import re
import zipfile

import pytest

from kafka_suite import expectations, releases
from kafka_suite.results import Selection, Store
from kafka_suite.runner import Runner
from weirtest import agent
from weirtest.kit import check

pytestmark = [pytest.mark.jvm, pytest.mark.root, pytest.mark.full, pytest.mark.alone, pytest.mark.timeout(3600)]
# The clients' unit tests have some of the same names.
BROKER = r"(?!.*\.(clients|common|streams)\.).*\."
AREAS = {
    "produce": BROKER + r"(ProduceRequest|PlaintextProducerSend|ProducerCompression|LogValidator)Test",
    "fetch": BROKER + r"(FetchRequest(MaxBytes|DownConversionConfig|WithLegacyMessageFormat)?|ReplicaFetch|ListOffsetsRequest|LogOffset)Test",
    "compaction": BROKER + r"LogCleaner(\w*Integration)?Test",
    "tiered": r".*\.tiered\.storage\.integration\.(?!Base)\w+Test",
}
# For a short run: a pattern of classes, and after # one of methods.
ONLY_CLASSES, _, ONLY_METHODS = os.environ.get("WEIR_KAFKA_ONLY", ".*").partition("#")


def classes(release, area):
    entries = []
    for path in releases.jars(release):
        with zipfile.ZipFile(path) as jar:
            entries += [it.removesuffix(".class").replace("/", ".") for it in jar.namelist() if it.endswith("Test.class")]
    return sorted(it for it in entries if re.fullmatch(AREAS[area], it) and re.fullmatch(ONLY_CLASSES, releases.simple_name(it)))


@pytest.mark.seconds(900)
@pytest.mark.parametrize("area", AREAS)
@pytest.mark.parametrize("release", ["3.9.2", releases.LATEST])
def test_kafkas_tests_pass(test, release, area):
    selections = [Selection(release, name, ONLY_METHODS or ".*") for name in classes(release, area)]
    expected = [it for it in expectations.parse(expectations.FILE.read_text()) if it.kind in ("control", "race")]
    store, results = Store(test.scratch / "results"), []
    Runner(None, store, [], results.append, java_options=(agent.flag("heap=256MiB"), "-Dsuite.agent=true")).run(selections, jobs=1)
    check(selections and all(store.load(it) for it in selections), f"classes without a result, of {selections}")
    failed = {it.name: it.failures for it in results if expectations.verdict(it, expected) == expectations.FAILED}
    check(not failed, failed)
    stopped = [line for log in store.directory.rglob("jvm.log") for line in log.read_text(errors="replace").splitlines()
               if re.match(r"weir-agent: .*failed", line)]
    check(not stopped, stopped)
    passed = sum(not it.failures and not it.skipped for it in results)
    check(passed, "no test has run")
    test.prove(f"{passed} of Kafka {release}'s {area} tests pass under the agent, in {len(selections)} classes")
