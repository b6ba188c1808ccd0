"""Collects evidence from a JVM that runs in a memory cgroup."""

import re
import subprocess
from pathlib import Path

from weirtest import brokers, cgroups

TIMEOUT_S = 600


def capture(pid: int, directory: Path, *options: str) -> None:
    subprocess.run([brokers.BINARY, "doctor", "capture", "--pid", str(pid), "-o", directory, *options], check=True, timeout=TIMEOUT_S)


def fill_to(group: cgroups.Group, pid: int, percent: int) -> None:
    """Lowers the limit until the process's anonymous memory is `percent` of it."""
    resident_kib = int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1])
    group.limit((resident_kib << 10) * 100 // percent)


def events(group: cgroups.Group) -> str:
    """The kernel's count of kills, as `grep -H .` prints it."""
    file = group.inner / ("memory.oom_control" if group.is_v1 else "memory.events")
    return "".join(f"{file}:{line}\n" for line in file.read_text().splitlines())
