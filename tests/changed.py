#!/usr/bin/env python3
"""Reads changed paths, one on each line, and prints the suites that `tests/all.sh --changed` omits for them, with commas between them.

The choice favours a short run, so it can miss a failure that CI finds. A path that has no rule selects every suite."""

import re
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parent
# The step with the Rust tests that the quick run leaves out.
RUST = "Rust with Kafka"
SUITES = {it.parent.name for it in TESTS.glob("*/test_*.py")}
ALL = SUITES | {RUST}
SERVER = ALL - {"agent", "deploy", "doctor", "install", "java", "python"}
CONSUMERS = {"benchmarks", "client", "compat", "install"}
# The first pattern that matches the beginning of a path applies.
RULES = {
    r"docs/reference/client\.md": {"manual", "client"},
    r"docs/reference/java\.md": {"manual", "java"},
    r"docs/reference/monitoring\.md": {"manual", "operate"},
    r"docs/|.*\.md$": {"manual"},
    r"\.github/": set(),
    r"broker/src/server/": SERVER | {"deploy", "install"},
    r"(broker|replication|storage|tier)/": SERVER,
    r"coordinator/": SERVER - {"benchmarks"},
    r"(jvm|metadata)/": (SERVER | {"deploy", "install"}) - {"benchmarks"},
    r"doctor/": {"agent", "doctor", RUST},
    r"agent/": {"agent", "compat", "doctor", "install", "java"},
    r"bindings/java/": CONSUMERS | {"java"},
    r"bindings/python/": CONSUMERS | {"python"},
    r"bindings/bridge/": CONSUMERS | {"java", "python", RUST},
    r"packaging/|Dockerfile$": {"compat", "deploy", "install", "manual", "operate"},
    r"bench/.*\.py$": {"benchmarks"},
    r"tests/compat/": {"compat", "deploy", "install"},
    r"tests/kafka_suite/": {"kafka_suite"},
}


def importers(suite, module):
    """The suites with a module that imports this one, directly or through others, and its own suite."""
    sources = {(name, file.stem): file.read_text() for name in SUITES for file in (TESTS / name).glob("*.py")}
    found = [(suite, module)]
    for package, name in found:
        imports = re.compile(rf"\b{package}(\.| import .*\b){name}\b")
        found.extend([it for it, source in sources.items() if it not in found and imports.search(source)])
    return {package for package, _ in found}


def suites_for(path):
    for pattern, suites in RULES.items():
        if re.match(pattern, path):
            return suites
    # The other files of a suite, such as its set-up and its Java drivers, may serve any suite.
    module = re.fullmatch(r"tests/(\w+)/(\w+)\.py", path)
    return importers(*module.groups()) if module and module[1] in SUITES else ALL


if __name__ == "__main__":
    print(",".join(sorted(ALL.difference(*map(suites_for, sys.stdin.read().splitlines())))))
