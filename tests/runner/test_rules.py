"""The rules for tests that a program can check: every random source has a seed, and no wait in `.ci/run` is shorter than a minute."""

import ast
import random
import re
import subprocess
from collections.abc import Iterator

from weirtest.brokers import ROOT
from weirtest.kit import equal
from weirtest.plugin import SLOW_SECONDS

MINUTE_S = 60
# The position of the timeout among the arguments of each wait. A timeout of 0 does not wait.
WAITS = {"wait_until": 2, "create_connection": 1, "Wire": 1, "Connection": 1, "Client": 1, "wait": 0, "result": 0, "flush": 0, "settimeout": 0}
UNSEEDED_PYTHON = re.compile(r"os\.urandom\(|\bRandom\(\)|random\.seed\(\)")
UNSEEDED_PROPTEST = re.compile(r"proptest! \{(?!\s*#!\[proptest_config\(ProptestConfig \{[^}]*RngSeed::Fixed)|TestRunner::default\(")


def sources(pattern: str) -> dict[str, str]:
    """The files that match, by their path from the root."""
    command = ["git", "-c", "safe.directory=*", "ls-files", "--cached", "--others", "--exclude-standard", "--", pattern]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return {name: (ROOT / name).read_text() for name in names if (ROOT / name).exists()}


def is_left_out(marks: str, is_sampled: bool) -> bool:
    """Whether these markers keep a test out of `.ci/run`. `is_sampled`: that script names the test's file."""
    names = set(re.findall(r"mark\.(\w+)", marks))
    if any(int(it) >= SLOW_SECONDS for it in re.findall(r"mark\.seconds\((\d+)", marks)):
        names.add("slow")
    return not names.isdisjoint({"alone", "full"} if is_sampled else {"alone", "full", "jvm", "root", "external", "slow"})


def short_waits(source: str, is_sampled: bool) -> Iterator[int]:
    """The lines on which a test of `.ci/run`, or a helper beside it, gives a wait a literal timeout of less than a minute."""
    module = ast.parse(source)
    shared = [it for it in module.body if isinstance(it, ast.Assign) and ast.unparse(it.targets[0]) == "pytestmark"]
    for statement in module.body:
        if is_left_out(" ".join(map(ast.unparse, [*shared, *getattr(statement, "decorator_list", [])])), is_sampled):
            continue
        # A loop's condition only sets its pace.
        paces = {it for loop in ast.walk(statement) if isinstance(loop, ast.While) for it in ast.walk(loop.test)}
        for call in (it for it in ast.walk(statement) if isinstance(it, ast.Call) and it not in paces):
            name = ast.unparse(call.func).rpartition(".")[2]
            if name in WAITS or name.startswith(("wait_", "await_", "said_soon")):
                timeouts = [it.value for it in call.keywords if it.arg == "timeout"] + (call.args[WAITS[name]:][:1] if name in WAITS else [])
                if any(isinstance(it, ast.Constant) and isinstance(it.value, int | float) and 0 < it.value < MINUTE_S for it in timeouts):
                    yield call.lineno


def test_no_wait_of_every_change_is_shorter_than_a_minute(test):
    script, files = (ROOT / ".ci" / "run").read_text(), sources("tests/*/test_*.py")
    found = [f"{name}:{line}" for name, source in files.items() for line in short_waits(source, name in script)]
    equal(found, [], "waits that need a longer timeout, or the marker alone")
    test.prove(f"{len(files)} files have no short wait that .ci/run would run")


def test_a_short_wait_is_found_unless_a_marker_excuses_it(test):
    def lines(marker, body, is_sampled=False):
        return list(short_waits(f"@pytest.mark.{marker}\ndef test_a():\n    {body}", is_sampled))
    for body in ("wait_until(f, 'it', 30)", "server.said_soon('it', timeout=5)", "process.wait(20)"):
        equal([lines("seconds(7)", body), lines("jvm", body, is_sampled=True)], [[3], [3]], body)
        equal([lines("seconds(8)", body), lines("jvm", body), lines("alone", body, is_sampled=True)], [[], [], []], f"an excused {body}")
    for body in ("wait_until(f, 'it', 60, 0.1)", "while not done.wait(0.5): pass"):
        equal(lines("seconds(1)", body), [], body)
    test.prove("the check finds timeouts by position and by name")


def test_every_random_source_has_a_seed(test):
    equal(random.getstate() == random.Random(test.seed).getstate(), True, "whether the module random starts from WEIR_SEED")
    for pattern, unseeded, example in (("tests/*.py", UNSEEDED_PYTHON, "os." + "urandom(8)"), ("*.rs", UNSEEDED_PROPTEST, "proptest! {\n    #[test]")):
        files = sources(pattern)
        equal(bool(files and unseeded.search(example)), True, f"whether the check of {pattern} can fail")
        equal([name for name, source in files.items() if unseeded.search(source)], [], "files with an unseeded random source")
    test.prove("Python's generators and every proptest have a seed")
