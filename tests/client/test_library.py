"""The Rust tests in client/tests/real, on every broker."""

import re

import pytest

from client.shared import ALL, KAFKA_3, KAFKA_4, WEIR, on
from weirtest import kit

# Modules that need a feature which the broker lacks.
UNSUPPORTED = {WEIR: [], KAFKA_3: ["kip848::"], KAFKA_4: []}
# Tests that outlast a short session, which a stall of the machine would end.
ONLY_FULL = ["groups::a_member_that_holds_all_memory"]


def run_real_tests(t, bootstrap, unsupported):
    log = t.scratch / "real.log"
    skips = [word for name in unsupported for word in ("--skip", name)]
    command = [t.program("real"), "--ignored", "--test-threads", 6, *skips]
    code = kit.run_to_end(command, log, kit.LIMIT - 60, env={"WEIR_TEST_BOOTSTRAP": bootstrap, "RUST_BACKTRACE": "0"})
    output = log.read_text(errors="replace")
    kit.check(code == 0, f"exit code {code}:\n", re.sub(r"(?m)^test .* ok\n", "", output)[-8000:])
    passed = re.findall(r"(?m)^test (\w+)::\S+ \.\.\. ok$", output)
    kit.check(passed, "no test ran:\n", output)
    t.prove(f"{len(passed)} tests: " + ", ".join(f"{module} {passed.count(module)}" for module in sorted(set(passed))))


@on(*ALL, full=[KAFKA_3])
@pytest.mark.seconds(40)
@pytest.mark.usefixtures("programs")
def test_library(t):
    run_real_tests(t, t.bootstrap, UNSUPPORTED[t.kind] + ([] if t.full else ONLY_FULL))
