"""Memory cgroups below this process's own, of version 1 or 2. A test that makes one needs the marker `root`."""

import contextlib
import os
import re
import signal
from pathlib import Path

from weirtest.kit import Skipped, wait_until


def prefix(directory):
    """A command that runs the one after it in the cgroup at `directory`."""
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(directory / "cgroup.procs")]


class Group:
    """A cgroup with a limit. Commands run in a child of it, so that the limit is an ancestor's, as in a pod or a slice."""

    def __init__(self, path, is_v1):
        self.path, self.is_v1, self.inner = path, is_v1, path / "inner"
        self.prefix = prefix(self.inner)

    def limit(self, size_bytes):
        (self.path / ("memory.limit_in_bytes" if self.is_v1 else "memory.max")).write_text(str(size_bytes))

    def oom_kills(self):
        events = self.inner / "memory.oom_control" if self.is_v1 else self.path / "memory.events"
        return int(re.search(r"^oom_kill (\d+)", events.read_text(), re.MULTILINE)[1])

    def empty(self):
        """Kills what still runs in the cgroup."""
        def is_empty():
            pids = (self.inner / "cgroup.procs").read_text().split()
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            return not pids
        wait_until(is_empty, "the cgroup is empty")


@contextlib.contextmanager
def memory_group(limit_bytes):
    own = Path("/proc/self/cgroup").read_text()
    first = re.search(r":memory:(.*)", own)
    parent = f"/sys/fs/cgroup/memory{first[1]}" if first else "/sys/fs/cgroup" + own.split("0::")[1].strip()
    group = Group(Path(parent, f"weir-test-{os.getpid()}"), bool(first))
    with contextlib.ExitStack() as cleanup:
        try:
            for directory in (group.path, group.inner):
                directory.mkdir()
                cleanup.callback(directory.rmdir)
            group.limit(limit_bytes)
        except OSError as error:
            raise Skipped(f"cannot create a memory cgroup: {error}") from error
        cleanup.callback(group.empty)
        yield group
