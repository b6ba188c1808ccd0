"""The pytest plugin of the process tests: options, order, the `test` fixture, and the checks that end every test."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from weirtest import brokers, isolation, kit, markers, server_log, skips
from weirtest.slices import seconds

pytest_plugins = ["weirtest.target"]

FAILED = pytest.StashKey[bool]()
OUTPUT_CHARACTERS, LOGS, LOG_LINES = 2000, 4, 12
SLOW_SECONDS = 8
# Why a marker keeps a test out of the quick run. The first that applies is reported.
NOT_QUICK = {"full": "runs only with tests/all.sh --full", "root": "needs root", "jvm": "needs a JVM", "external": "needs another program", "slow": "is slow"}


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="add the tests marked full, and run the others in their long forms")
    parser.addoption("--keep", action="store_true", help="keep the scratch directories of tests that pass")


def pytest_configure(config):
    os.environ.setdefault("WEIR_SEED", "0")
    if config.args_source != pytest.Config.ArgsSource.ARGS:
        config.args = [str(config.rootpath)]


def pytest_report_header():
    return f"WEIR_BIN={brokers.BINARY} WEIR_SEED={os.environ['WEIR_SEED']}"


@pytest.hookimpl(tryfirst=True)
def pytest_xdist_auto_num_workers(config):
    """More workers than cores, because tests mostly wait; fewer for a selection, because each worker imports every test."""
    if len(config.option.file_or_dir) == 1 and "::" in config.option.file_or_dir[0]:
        return 0
    return 2 if config.option.keyword else min(2 * len(os.sched_getaffinity(0)) + 1, 8)


def pytest_itemcollected(item):
    if seconds(item) >= SLOW_SECONDS or item.get_closest_marker("alone"):
        item.add_marker(pytest.mark.slow)


def pytest_collection_modifyitems(config, items):
    if not config.option.full:
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("full")])
        items[:] = [item for item in items if not item.get_closest_marker("full")]
    items.sort(key=seconds, reverse=True)


def pytest_deselected(items):
    # Every worker collects all tests.
    if os.environ.get("PYTEST_XDIST_WORKER", "gw0") == "gw0":
        for item in items:
            if not item.config.option.keyword and (marker := next(filter(item.get_closest_marker, NOT_QUICK), None)):
                skips.record(f"process test: {NOT_QUICK[marker]}")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    markers.enforce({mark.name for mark in item.iter_markers()})


@pytest.fixture
def scratch(request):
    """A directory that is kept if the test fails. What is mounted below it is released."""
    path = Path(tempfile.mkdtemp(prefix=f"weir-{re.sub(r'[^a-zA-Z0-9]', '_', request.node.name.removeprefix('test_'))[:24]}-"))
    yield path
    for line in reversed(Path("/proc/mounts").read_text().splitlines()):
        if line.split()[1].startswith(f"{path}/"):
            subprocess.run(["umount", "-l", line.split()[1]], stdin=subprocess.DEVNULL, check=False)
    if not request.node.stash.get(FAILED, False) and not request.config.option.keep:
        shutil.rmtree(path, ignore_errors=True)


@pytest.fixture(scope="module")
def module_scratch(request):
    """A directory for what the tests of a module share. It is kept if one of them fails."""
    path = Path(tempfile.mkdtemp(prefix=f"weir-{request.path.parent.name}-"))
    yield path
    if not request.config.option.keep and not any(item.stash.get(FAILED, False) for item in request.session.items if item.path == request.path):
        shutil.rmtree(path, ignore_errors=True)


@pytest.fixture
def test(request, scratch):
    return kit.Test(None, scratch, {}, full=request.config.option.full)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs the test function, but not its fixtures, in a process of its own."""
    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    test = next((it for it in arguments.values() if isinstance(it, kit.Test)), None)

    def run():
        brokers.STARTED.clear()
        os.chdir(pyfuncitem.funcargs.get("scratch", "."))
        try:
            pyfuncitem.obj(**arguments)
            kit.check(not test or test.proved, "the test proved nothing: it must call test.prove")
        except (kit.Skipped, pytest.skip.Exception) as reason:
            skipped = str(reason) or "skipped"
        else:
            skipped = None
        for broker in brokers.STARTED:
            problems = server_log.check(broker, test.expected_errors if test else ())
            kit.check(not problems, problems)
        return skipped

    if skipped := isolation.call(run):
        pytest.skip(skipped)
    return True


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.skipped and not skips.allowed(name := item.nodeid.partition("@")[0]):
        report.outcome, report.longrepr = "failed", f"{report.longrepr}; '{name}' is not in WEIR_ALLOWED_SKIPS"
    if report.skipped:
        skips.record(f"{name}: {report.longrepr[-1]}")
    report.sections = [(title, text[-OUTPUT_CHARACTERS:]) for title, text in report.sections]
    if report.failed:
        item.stash[FAILED] = True
        if directory := (item.funcargs or {}).get("scratch"):
            report.sections += [*log_tails(directory), ("to repeat", f"WEIR_SEED={os.environ['WEIR_SEED']}; the logs are in {directory}")]
    return report


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Adds a line to the list of failures that `cargo xtask test` prints. Only the controller also learns of a worker's crash."""
    if report.failed and (path := os.environ.get("WEIR_FAILURES_FILE")) and "PYTEST_XDIST_WORKER" not in os.environ:
        reason = report.longrepr.reprcrash.message if getattr(report.longrepr, "reprcrash", None) else report.longreprtext
        with open(path, "a") as file:
            print(report.nodeid.partition("@")[0], " ".join(reason.split()), sep="\t", file=file)


def log_tails(directory):
    """The ends of the logs that were written last. Segments are *.log too, but their names are numbers."""
    logs = [log for pattern in ("*.log", "*/*.log", "*/*/*.log") for log in directory.glob(pattern)
            if not log.stem.isdigit() and log.is_file() and log.stat().st_size]
    for log in sorted(logs, key=lambda it: it.stat().st_mtime)[-LOGS:]:
        with open(log, "rb") as file:
            file.seek(max(0, log.stat().st_size - OUTPUT_CHARACTERS))
            yield f"end of {log.relative_to(directory)}", "\n".join(file.read().decode(errors="replace").splitlines()[-LOG_LINES:])
