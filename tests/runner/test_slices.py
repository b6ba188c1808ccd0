"""The options --slice and --journal, on a small suite of their own."""

import os
import subprocess
import sys

SUITE = """
import os, pytest

@pytest.fixture
def server():
    yield
    assert not os.path.exists("broken")

@pytest.mark.seconds(100)
def test_long(): pass

@pytest.mark.xdist_group("shared")
@pytest.mark.parametrize("case", ["a b", "c@d"])
def test_grouped(case): pass

def test_teardown(server): pass
"""


def run(scratch, *arguments):
    """Returns the exit code, and the outcomes that the run has added to the journal."""
    (scratch / "test_it.py").write_text(SUITE)
    (scratch / "pytest.ini").write_text("[pytest]\nmarkers = seconds\naddopts = -p weirtest.slices --journal journal")
    with open(scratch / "journal", "a+") as journal:
        code = subprocess.call([sys.executable, "-m", "pytest", *arguments], cwd=scratch, env=os.environ | {"WEIR_DURATIONS": str(scratch / "durations")})
        return code, {line.partition("::test_")[2]: line.split()[0] for line in journal.read().splitlines()}


def test_slices_are_balanced_and_resume_with_what_has_not_passed(scratch):
    workers = ("-n", "1", "--dist", "loadgroup")
    (scratch / "broken").touch()
    assert run(scratch, "--slice", "1/2") == (0, {"long": "passed"})
    assert run(scratch, "--slice", "2/2", *workers) == (1, {"grouped[a b]": "passed", "grouped[c@d]": "passed", "teardown": "failed"})
    (scratch / "broken").unlink()
    assert run(scratch, "--slice", "2/2") == (0, {"teardown": "passed"})
    assert run(scratch, *workers) == (0, {})
    assert (scratch / "durations").read_text() == (scratch / "journal").read_text()
