"""The benchmarks that also check a bound. Each script exits with 1 if its bound does not hold."""

import os
import re
import subprocess
import sys

import pytest

from benchmarks.scripts import one_at_a_time, run
from weirtest import brokers


@pytest.mark.seconds(25)
@pytest.mark.timeout(900)
def test_memory_of_weir_consume():
    run("client.py", "--short", "--check")


@pytest.mark.jvm
@pytest.mark.seconds(25)
@pytest.mark.timeout(900)
def test_memory_of_the_java_and_python_consumers():
    run("bindings.py", "--short", "--check")


@pytest.mark.jvm
@pytest.mark.seconds(30)
@pytest.mark.timeout(1800)
def test_memory_of_many_consumers_in_one_process():
    run("many_consumers.py", "--short", "--check")


@pytest.mark.jvm
@pytest.mark.seconds(220)
@pytest.mark.timeout(3600)
@one_at_a_time
def test_incident_replay(pytestconfig):
    run("replay.py", *[] if pytestconfig.option.full else ["--short"])


@pytest.mark.jvm
@pytest.mark.full
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("how", ["restart", "attach"])
@one_at_a_time
def test_the_agent_ends_the_incident(how):
    run("replay.py", "--short", "--agent", how)


@pytest.mark.jvm
@pytest.mark.seconds(15)
def test_every_group_of_the_end_to_end_load_gets_every_record():
    run("end_to_end.py", "--only", "tailing", "--without-kafka", "--warm-up", "4", "--seconds", "0.5", "--rounds", "1")


@pytest.mark.jvm
@pytest.mark.seconds(30)
@one_at_a_time
def test_every_phase_of_the_overload_benchmark_runs():
    run("overload.py", "--short")


@pytest.mark.jvm
@pytest.mark.root
@pytest.mark.seconds(110)
@one_at_a_time
def test_bystanders_make_progress_under_every_fault():
    run("isolation.py", "--short")


@pytest.mark.jvm
@pytest.mark.root
@pytest.mark.seconds(65)
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", ["6027", "27"])
@one_at_a_time
def test_no_limit_acts_on_an_ordinary_day(tmp_path, capfd, seed):
    """A snapshot on one small broker with 2,000 clients, and an election in a cluster. All requests of their light clients together are
    under half of the budget, so a broker that waits for a CPU has no real shortage."""
    try:
        run("days.py", seed, "--only", "weir", "--check", "--out", tmp_path)
        assert "holds: 1 of 1 days" in capfd.readouterr().out
    finally:
        print(*(it.read_text() for it in tmp_path.glob("*/*.log")))


def test_all_py_resumes_only_with_the_same_binary(tmp_path):
    binary, calls = tmp_path / "weir", tmp_path / "calls"

    def exit_code_after(script):
        binary.write_text(f"#!/bin/sh\necho >> {calls}\necho output\n{script}\n")
        binary.chmod(0o755)
        code = subprocess.call([sys.executable, brokers.ROOT / "bench" / "all.py", "--binary", binary, "--out", tmp_path, "demo"])
        return code, len(calls.read_text())
    # A verdict is kept, and a step that failed without one runs again.
    assert [exit_code_after(it) for it in ("exit 0", "exit 0", "exit 3", "exit 3", "exit 9", "exit 9")] == [(0, 1), (0, 1), (3, 2), (3, 2), (1, 3), (1, 4)]
    assert [exit_code_after(it) for it in ("echo MISSED; exit 1", "echo MISSED; exit 1", "exit 1", "exit 1")] == [(1, 5), (1, 5), (1, 6), (1, 7)]
    assert (tmp_path / "demo.log").read_text().endswith("demo\noutput\n")


def test_every_script_of_all_py_can_be_started():
    listing = subprocess.check_output([sys.executable, brokers.ROOT / "bench" / "all.py", "--list"], text=True)
    scripts = set(re.findall(r"bench/\w+\.py", listing))
    assert len(scripts) > 10 and not [it for it in scripts if not os.access(brokers.ROOT / it, os.X_OK)]


def test_the_chart_shows_the_documented_ratios():
    run("ratio_chart.py", "--check")
