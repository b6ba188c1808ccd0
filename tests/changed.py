#!/usr/bin/env python3
"""Reads changed paths, one on each line, and prints the steps, suites and test files that `tests/all.sh --changed` omits for them,
with commas between them.

The choice favours a short run, so it can miss a failure that the daily tier finds. A path that has no rule selects everything."""

import re
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parent
FILES = {f"tests/{it.parent.name}/{it.name}" for it in TESTS.glob("*/test_*.py")}
SUITES = {it.split("/")[1] for it in FILES}
# The steps of tests/all.sh that compile or run Rust tests.
QUICK, RUST_WITH_KAFKA, RUSTDOC = STEPS = ("quick", "Rust with Kafka", "rustdoc")
ALL = FILES | set(STEPS)


def tests(*names):
    """The test files for names such as `java`, which is a whole suite, and `doctor/fixes`, which is tests/doctor/test_fixes.py."""
    found = set()
    for name in names:
        suite, _, file = name.partition("/")
        matching = {it for it in FILES if it.startswith(f"tests/{suite}/" + (f"test_{file}.py" if file else ""))}
        if not matching:
            raise LookupError(f"tests/changed.py names {name}, which has no tests")
        found |= matching
    return found


SERVER = ALL - tests("agent", "deploy", "doctor", "examples", "install", "java", "python")
# Every program with a released interface, and every package.
RELEASED = tests("compat/released", "deploy/release")
JAVA = RELEASED | tests("java", "client/binding_failures", "benchmarks/short_forms")
PYTHON = RELEASED | tests("python", "examples/applications", "client/binding_failures", "benchmarks/short_forms")
# The Java consumer's jar contains the agent.
AGENT = JAVA | tests("agent", "doctor/fixes", "install/packages", "deploy/images", "deploy/metric_mappings", "benchmarks/published",
                     "benchmarks/overloaded_days", "examples/applications")
DOCTOR = {*STEPS} | tests("doctor", "agent/brokers", "benchmarks/published", "compat/released", "install/messages", "install/packages", "manual")
CLIENT_COMMANDS = {QUICK, RUSTDOC} | tests(
    "client", "manual", "compat/released", "cluster/local_cluster", "cluster/combined", "groups/kafka_programs", "groups/share",
    "security/acls", "security/quotas", "security/sasl_clients", "security/sasl_setup")
MANUAL = tests("manual")
# The first pattern that matches the beginning of a path applies.
RULES = {
    r"docs/reference/client\.md": MANUAL | {*STEPS} | tests("client/guide"),
    r"docs/reference/(doctor|properties|remote-stores)\.md": MANUAL | {QUICK},
    r"docs/reference/tls\.md": MANUAL | {QUICK, RUST_WITH_KAFKA},
    r"docs/reference/console\.md": MANUAL | tests("client/short_forms"),
    r"docs/reference/java\.md": MANUAL | tests("java/metrics"),
    r"docs/reference/metrics\.md": MANUAL | tests("benchmarks/days", "compat/released"),
    r"docs/reference/monitoring\.md": MANUAL | tests("operate/dashboards"),
    r"bench/(.*\.(py|json)$|published/)": MANUAL | tests("benchmarks"),
    r"examples/": MANUAL | tests("examples"),
    r"docs/|(?!.*/corpus/).*\.md$": MANUAL,
    r"\.github/": set(),
    r"\.ci/": tests("runner"),
    r"crates/broker/src/server/": SERVER | tests("deploy", "install"),
    r"crates/(broker|replication|storage|tier)/": SERVER,
    r"crates/coordinator/": SERVER - tests("benchmarks"),
    r"crates/(jvm|metadata)/": (SERVER | tests("deploy", "install")) - tests("benchmarks"),
    r"crates/doctor/|weir/src/(capture/|commands/(doctor/|plan_jvm|plan_metrics))": DOCTOR,
    r"weir/src/(console/|commands/(acl|admin|cluster|config|connection|consume|copy|features|group|produce|quota|topic|user)\b)": CLIENT_COMMANDS,
    r"weir/src/commands/(figures|leaders|offsets|old_records|partitions|reassign|records|retention|transaction)\b": CLIENT_COMMANDS,
    r"weir/src/(bench/|demo/|load/|commands/(bench|demo)\b)": {QUICK, RUSTDOC} | MANUAL | tests("compat/released", "install/packages"),
    r"weir/src/(log_dump/|commands/log\b)": {*STEPS} | MANUAL | tests("compat/released", "crash", "workloads/large_batches"),
    r"agent/": AGENT,
    r"bindings/java/native/": JAVA | {RUSTDOC},
    r"bindings/java/": JAVA,
    r"bindings/python/native/": PYTHON | {RUSTDOC},
    r"bindings/python/": PYTHON,
    r"bindings/bridge/": JAVA | PYTHON | {*STEPS},
    r"packaging/|Dockerfile$": tests("compat", "deploy", "examples/compose", "install", "manual", "operate"),
    r"tests/compat/": tests("compat", "deploy", "install"),
    r"tests/kafka_suite/": tests("kafka_suite"),
    r"tests/java/memory/": tests("java/memory_option"),
    r"tests/agent/java/": tests("agent", "java/soft_limit", "java/memory_option"),
}


def importers(suite, module):
    """The test files that import this module, directly or through others. A suite's conftest.py counts as part of all its files."""
    sources = {(name, file.stem): file.read_text() for name in SUITES for file in (TESTS / name).glob("*.py")}
    found = [(suite, module)]
    for package, name in found:
        imports = re.compile(rf"\b{package}(\.| import .*\b){name}\b")
        found.extend([it for it, source in sources.items() if it not in found and package in source and imports.search(source)])
    # A module that nothing imports is a program, which any test of its suite may start.
    suites = {package for package, name in found if name == "conftest" or (len(found) == 1 and not name.startswith("test_"))}
    return tests(*suites) | FILES & {f"tests/{package}/{name}.py" for package, name in found}


def selected_by(path):
    for pattern, selected in RULES.items():
        if re.match(pattern, path):
            return selected
    # The other files of a suite, such as its set-up and its Java drivers, may serve any suite.
    module = re.fullmatch(r"tests/(\w+)/(\w+)\.py", path)
    return importers(*module.groups()) if module and module[1] in SUITES else ALL


def omitted_for(paths):
    """A suite stands for its files if all of them are omitted, so that its set-up is omitted too."""
    omitted = ALL.difference(*map(selected_by, paths))
    suites = {it for it in SUITES if tests(it) <= omitted}
    return suites | omitted - tests(*suites)


if __name__ == "__main__":
    print(",".join(sorted(omitted_for(sys.stdin.read().splitlines()))))
