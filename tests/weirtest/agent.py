"""Builds weir-agent.jar, runs its commands, and parses its status."""

import functools
import re
import subprocess
from pathlib import Path

from weirtest.brokers import ROOT, installed_java
from weirtest.kit import WAIT, Skipped, check

QUICK = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]


@functools.cache
def jar() -> Path:
    """It is built again after a change of the sources."""
    output = subprocess.run([ROOT / "tests/agent/setup.sh"], stdout=subprocess.PIPE, text=True, check=True).stdout
    return Path(output.splitlines()[-1], "weir-agent.jar")


def flag(options: str = "") -> str:
    return f"-javaagent:{jar()}={options}".removesuffix("=")


def java(release: int) -> Path:
    if found := installed_java(release):
        return found
    raise Skipped(f"JDK {release} is missing: run tests/doctor/setup.sh and tests/agent/setup.sh --full")


def run(*arguments: object, launcher: tuple[object, ...] = ("java",), code: int = 0, copy: Path | None = None) -> str:
    done = subprocess.run([str(it) for it in (*launcher, *QUICK, "-jar", copy or jar(), *arguments)], stdin=subprocess.DEVNULL,
                          capture_output=True, text=True, timeout=2 * WAIT, check=False)
    check(done.returncode == code, f"weir-agent {arguments} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout + done.stderr


def rows(status: str, kind: str) -> list[dict[str, str]]:
    """The lines of one kind: cached, group, thread or request."""
    return [dict(word.split("=", 1) for word in line.split()[1:]) for line in status.splitlines() if line.startswith(f"  {kind} ")]


def threads(status: str) -> dict[str, int]:
    """The largest caches, in bytes."""
    return {it["name"]: int(it["bytes"]) for it in rows(status, "thread")}


def check_two_windows(status: str) -> None:
    window = re.search(r"^window: (\d+) bytes", status, re.MULTILINE)
    check(window and max(threads(status).values()) <= 2 * int(window[1]), f"a thread caches more than two windows:\n{status}")
