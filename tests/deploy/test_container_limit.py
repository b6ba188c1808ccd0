"""`weir plan --container-limit`, from which the Helm chart takes its budget."""

import json
import re
import subprocess

from weirtest import brokers
from weirtest.kit import check, equal

MIB = 1 << 20
COMBINED = ["controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093", "controller.listener.names=CONTROLLER",
            "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"]


def plan(*arguments, properties=()):
    return subprocess.run([brokers.BINARY, "plan", *arguments, *(f"--override={it}" for it in properties)], capture_output=True, text=True,
                          check=False)


def fitted(limit_mib, properties=()):
    done = plan(f"--container-limit={limit_mib}MiB", "--format=json", properties=properties)
    equal(done.returncode, 0, f"the exit code after {done.stderr}")
    return json.loads(done.stdout)


def test_the_budget_grows_with_the_limit_and_its_plan_fits(test):
    for properties in ([], COMBINED, ["socket.buffers.max.bytes=100MiB"]):
        plans = {limit: fitted(limit, properties) for limit in (700, 1024, 2048, 4096, 65536)}
        budgets = [it["limit_bytes"] for it in plans.values()]
        equal(budgets, sorted(set(budgets)), "the budgets")
        for limit, it in plans.items():
            left = limit * MIB - it["container_bytes"]
            check(left >= 0 and (limit < 4096 or 0 <= left - it["page_cache_bytes"] < 2 * MIB), f"{left} bytes are left of {limit} MiB")
    equal([fitted(limit)["limit_bytes"] // MIB for limit in (128, 1536)], [64, 256], "the budgets of the guide's limits")
    check("set memory.budget.bytes=256MiB" in plan("--container-limit=1536MiB").stdout, "the text does not name the budget")
    test.prove("the budget follows the limit, beside child JVMs, socket buffers and the page cache")


def test_a_limit_that_cannot_be_used_is_explained(test):
    for properties in ([], COMBINED, ["max.partitions=100000"]):
        refused = plan("--container-limit=20MiB", properties=properties)
        equal(refused.returncode, 1, "the exit code")
        needed = int(re.search(r"raise it to at least (\d+) MiB", refused.stderr)[1])
        equal(fitted(needed, properties)["container_bytes"], needed * MIB, "the plan for the limit that the error names")
    check("that property is set" in plan("--container-limit=2GiB", properties=["memory.budget.bytes=64MiB"]).stderr, "two budgets are accepted")
    equal([plan(f"--container-limit={it}").returncode for it in ("2GB", "0", str(2**63 - 1))], [2, 1, 0], "the exit codes")
    test.prove("the error for a small limit names one that is enough")
