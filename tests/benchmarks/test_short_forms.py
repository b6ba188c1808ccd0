"""The benchmarks that also check a bound. Each script exits with 1 if its bound does not hold."""

import pytest

from benchmarks.scripts import one_at_a_time, run


@pytest.mark.seconds(25)
@pytest.mark.timeout(900)
def test_memory_of_weir_consume():
    run("client.py", "--short", "--check")


@pytest.mark.jvm
@pytest.mark.seconds(25)
@pytest.mark.timeout(900)
def test_memory_of_the_java_and_python_consumers():
    run("consumers.py", "memory", "--short", "--check")


@pytest.mark.jvm
@pytest.mark.seconds(30)
@pytest.mark.timeout(1800)
def test_memory_of_many_consumers_in_one_process():
    run("consumers.py", "many", "--short", "--check")


@pytest.mark.jvm
@pytest.mark.seconds(220)
@pytest.mark.timeout(3600)
@one_at_a_time
def test_incident_replay(pytestconfig, tmp_path):
    run("replay.py", *["--chart", tmp_path / "replay.svg"] if pytestconfig.option.full else ["--short"])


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
@pytest.mark.seconds(20)
def test_a_backup_and_a_first_record_are_measured():
    run("one_node.py", "--partitions", "100", "--turns", "1")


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


@pytest.mark.jvm
@pytest.mark.root
@pytest.mark.full
@pytest.mark.timeout(900)
@one_at_a_time
def test_a_day_with_a_pause_loses_no_records(tmp_path):
    run("days.py", "1", "--only", "weir", "--check", "--out", tmp_path)
