"""What .ci/run and tests/all.sh run, in a repository whose commands only record their arguments."""

import os
import re
import shutil
import subprocess

import pytest

import changed
from weirtest import plugin
from weirtest.brokers import ROOT

STUB = '#!/bin/sh\necho "$0 $* seed=$WEIR_SEED" >>"$CALLS"\ncase "$0 $*" in $FAILING) exit 1 ;; esac\n'
QUICK = "cargo xtask test seed"
BEYOND_QUICK = "(jvm or root or external or slow)"


class Repository:
    def __init__(self, home):
        self.home, self.root = home, home / "repository"
        for pattern in ("tests/*.sh", "tests/*/*.sh", "tests/*/test_*.py"):
            for file in ROOT.glob(pattern):
                self.write(file.relative_to(ROOT), STUB)
        self.write("bin/cargo", STUB)
        self.write("bin/mvn", STUB)
        self.write(".ci/lint", STUB)
        shutil.copy(ROOT / ".ci/run", self.root / ".ci")
        self.write("tests/with_kafka.py", "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])")
        for name in ("all.sh", "changed.py", "environment.sh", "steps.sh", "tier_settings.sh"):
            shutil.copy(ROOT / "tests" / name, self.root / "tests")
        self.run("sh", "-c", "git init -b main && git add . && git -c user.name=a -c user.email=a@example.com commit -m first")

    def write(self, name, text=""):
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)

    def run(self, *command, failing="", code=0):
        """Returns the recorded commands. Those that match the shell pattern `failing` fail."""
        calls = self.home / "calls"
        calls.write_text("")
        environment = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "WEIR_INTEROP_DIR": self.home, "CALLS": calls, "FAILING": failing}
        done = subprocess.run(command, cwd=self.root, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        self.output = done.stdout
        return calls.read_text()


@pytest.fixture
def repository(scratch):
    return Repository(scratch)


def test_every_file_and_set_up_runs_once(repository):
    calls = repository.run("tests/all.sh", "--full").splitlines()
    for file in ROOT.glob("tests/**/setup*.sh"):
        assert sum(str(file.relative_to(ROOT)) in it.split() for it in calls) == 1, file
    for file in ROOT.glob("tests/**/test_*.py"):
        markers = [re.search(r" -m (.*) -n ", it)[1] for it in calls if str(file.relative_to(ROOT)) in it.split()]
        assert sorted(markers) == ["alone", "not alone"], file


def test_the_daily_tier_runs_what_the_quick_run_leaves_out(repository):
    calls = repository.run("tests/all.sh")
    assert all(it in calls for it in (QUICK, "xtask test --ci", "--rest", "cargo doc", f"-m alone and {BEYOND_QUICK} -n 0")), calls
    assert set(re.findall(r"tests/\w+/test_\w+\.py", calls)) == changed.FILES
    assert set(re.findall(r"\w+", BEYOND_QUICK)) == {"or", *plugin.NOT_QUICK} - {"full"}


@pytest.mark.parametrize("failing", ["*cargo fmt*", "*.ci/lint*", "*cargo build*", "*xtask test", "*xtask test --ci", "*test_crash*",
                                     "*test_rolling_swap*", "*-f agent test*", "*test_the_agent_serves*"])
def test_every_change_is_checked_by_the_readmes_command_and_a_sample(repository, failing):
    calls = repository.run(".ci/run")
    assert QUICK in calls and set(re.findall(r"tests/\w+/test_\w+\.py", calls)) < changed.FILES, calls
    repository.run(".ci/run", failing=failing, code=1)


def test_a_failed_quick_run_is_the_last_step(repository):
    assert QUICK in repository.run("tests/all.sh", "--lint", failing="*xtask test", code=1).splitlines()[-1]


@pytest.mark.parametrize("failing", ["*tests/cluster/*", "*cargo check*", "*--rest"])
def test_a_later_failure_only_sets_the_exit_code(repository, failing):
    assert "tests-under-load.xml" in repository.run("tests/all.sh", "--lint", failing=failing, code=1)


def test_changed_paths_choose_suites_and_set_ups(repository):
    assert "pytest.sh" not in repository.run("tests/all.sh", "--changed")
    repository.write("crates/doctor/src/new.rs")
    calls = repository.run("tests/all.sh", "--changed", "HEAD", "--without", "agent")
    assert all(it in calls for it in (QUICK, "--rest", "tests/doctor/setup.sh", "tests/doctor/test_")), calls
    assert not any(it in calls for it in ("tests/cluster/", "tests/deploy/setup.sh", "tests/deploy/test_", "tests/agent/test_")), calls
    assert not repository.run("tests/all.sh", "--changed", "no-such-revision", code=128)


def test_a_changed_page_runs_only_the_tests_of_the_manual(repository):
    repository.write("docs/guide/deploy.md")
    calls = repository.run("tests/all.sh", "--changed")
    assert set(re.findall(r"tests/\w+/test_\w+\.py", calls)) == changed.tests("manual")
    assert not any(it in calls for it in ("xtask", "cargo doc", "/setup_", BEYOND_QUICK)), calls


def test_shared_and_unknown_paths_select_all_their_users():
    for path in ("Cargo.lock", "new/file", "crates/protocol/src/lib.rs", "weir/src/main.rs", "tests/weirtest/kit.py", "tests/tier/setup.sh"):
        assert changed.selected_by(path) == changed.ALL, path
    assert changed.selected_by("tests/runner/test_all.py") == {"tests/runner/test_all.py"}
    assert changed.selected_by("tests/python/support.py") >= changed.tests("python")
    assert {it.split("/")[1] for it in changed.selected_by("tests/install/program.py")} >= {"install", "deploy", "cluster"}


@pytest.mark.parametrize(("path", "use"), [
    ("agent/pom.xml", r"agent\.(jar|flag)\(|weir-agent"), ("bindings/java/pom.xml", "java_package"),
    ("bindings/python/pyproject.toml", "python_package"), ("crates/doctor/src/lib.rs", '"doctor"'), ("weir/src/capture/mod.rs", '"capture"')])
def test_a_component_selects_the_tests_that_use_it_and_none_of_the_broker(path, use):
    users = {it for it in changed.FILES - changed.tests("runner") if re.search(use, (ROOT / it).read_text())}
    assert users and users <= changed.selected_by(path)
    assert changed.omitted_for([path]) >= {"cluster", "faults", "tier", "workloads", "kafka_suite"}


def test_a_page_that_a_rust_test_includes_selects_the_quick_run():
    found = subprocess.check_output(["git", "grep", "-oP", r'include_str!\("\K[^"]*\.md', "--", "*.rs"], cwd=ROOT, text=True).split()
    included = [os.path.normpath(f"{source}/../{page}") for source, page in (it.split(":") for it in found)]
    assert included and all(changed.QUICK in changed.selected_by(it) for it in included), included


def test_the_slices_share_a_seed_and_run_each_other_step_once(repository):
    first, second = (repository.run("tests/all.sh", "--full", "--slice", it) for it in ("1/2", "2/2"))
    assert [(it in first, it in second) for it in (QUICK, "--rest", "simulate.sh", "semver.sh", "fuzz/run.sh", "--slice 2/2")] == [
        (True, False), (False, True)] * 3
    assert len({line.split()[-1] for line in (first + second).splitlines()}) == 1
    for wrong in ("0/2", "3/2", "2"):
        assert not repository.run("tests/all.sh", "--slice", wrong, code=2)


def test_a_full_run_resumes_only_with_the_same_sources(repository):
    repository.run("tests/all.sh", "--full", "--without", "fuzzing", failing="*semver*", code=1)
    calls = repository.run("tests/all.sh", "--full")
    assert [it in calls for it in (QUICK, "simulate.sh", "semver.sh", "fuzz/run.sh")] == [False, False, True, True]
    assert "All failures" in repository.output
    repository.write("new.rs")
    assert QUICK in repository.run("tests/all.sh", "--full")
