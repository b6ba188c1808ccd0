"""What tests/all.sh runs, in a repository whose commands only record their arguments."""

import os
import shutil
import subprocess

import pytest

import changed
from weirtest.brokers import ROOT

STUB = '#!/bin/sh\necho "$0 $* seed=$WEIR_SEED" >>"$CALLS"\ncase "$0 $*" in $FAILING) exit 1 ;; esac\n'
QUICK = "cargo xtask test seed"


class Repository:
    def __init__(self, home):
        self.home, self.root = home, home / "repository"
        for pattern in ("tests/*.sh", "tests/*/*.sh", "tests/*/test_*.py"):
            for file in ROOT.glob(pattern):
                self.write(file.relative_to(ROOT), STUB)
        self.write("bin/cargo", STUB)
        self.write("tests/with_kafka.py", "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])")
        for name in ("all.sh", "changed.py", "environment.sh", "steps.sh"):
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
    words = repository.run("tests/all.sh", "--full").split()
    for file in [*ROOT.glob("tests/**/test_*.py"), *ROOT.glob("tests/**/setup*.sh")]:
        assert words.count(str(file.relative_to(ROOT))) == 1, file


def test_a_failed_quick_run_is_the_last_step(repository):
    assert QUICK in repository.run("tests/all.sh", "--lint", failing="*xtask test", code=1).splitlines()[-1]


@pytest.mark.parametrize("failing", ["*tests/cluster/*", "*cargo check*", "*--rest"])
def test_a_later_failure_only_sets_the_exit_code(repository, failing):
    assert "suites.xml" in repository.run("tests/all.sh", "--lint", failing=failing, code=1)


def test_changed_paths_choose_suites_and_set_ups(repository):
    assert "pytest.sh" not in repository.run("tests/all.sh", "--changed")
    repository.write("doctor/src/new.rs")
    calls = repository.run("tests/all.sh", "--changed", "HEAD", "--without", "agent")
    assert all(it in calls for it in (QUICK, "--rest", "tests/doctor/setup.sh", "tests/doctor/test_")), calls
    assert not any(it in calls for it in ("tests/cluster/", "tests/deploy/", "tests/agent/test_")), calls
    assert not repository.run("tests/all.sh", "--changed", "no-such-revision", code=128)


def test_shared_and_unknown_paths_select_all_their_users():
    for path in ("Cargo.lock", "new/file", "protocol/src/lib.rs", "tests/weirtest/kit.py", "tests/tier/setup.sh"):
        assert changed.suites_for(path) == changed.ALL, path
    assert changed.suites_for("tests/runner/test_all.py") == {"runner"}
    assert changed.suites_for("tests/install/program.py") >= {"install", "deploy", "cluster"}
    assert set().union(*changed.RULES.values()) <= changed.ALL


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
