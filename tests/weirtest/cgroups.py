"""Cgroups with a memory limit or a CPU quota, of version 1 or 2. A test that makes one needs the marker `root`."""

import contextlib
import errno
import os
import re
import signal
import subprocess
from pathlib import Path

from weirtest.kit import Skipped, wait_until

ROOT = Path("/sys/fs/cgroup")
# Version 2 gives controllers only to the children of a cgroup without processes, so those move to a child with this name.
LEAF = "weir-processes"
# Each of these processes keeps a scope of systemd alive until this process ends.
_HOLDERS = []


def is_unified():
    """Whether the machine has only version 2."""
    return (ROOT / "cgroup.controllers").exists()


def delegated(*controllers):
    """A cgroup of version 2 whose children have `controllers`: a new scope under systemd, and otherwise this process's own."""
    pid = _start_scope(controllers) if Path("/run/systemd/system").exists() else "self"
    own = ROOT / re.search(r"^0::/(.*)", Path(f"/proc/{pid}/cgroup").read_text(), re.MULTILINE)[1]
    parent = own.parent if own.name == LEAF else own
    if missing := set(controllers) - set((parent / "cgroup.controllers").read_text().split()):
        raise OSError(f"{parent} lacks the controllers {sorted(missing)}")
    wait_until(lambda: _enable(parent, controllers), f"all processes have left {parent}")
    return parent


def _start_scope(controllers):
    """Returns the id of a process in the scope. systemd may undo changes to a cgroup that it has not delegated."""
    holder = subprocess.Popen(["systemd-run", "--quiet", "--scope", "--collect", f"--property=Delegate={' '.join(controllers)}",
                               "--property=TasksMax=infinity", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    if not holder.stdout.readline():
        raise OSError(f"systemd-run ended with {holder.wait()}")
    _HOLDERS.append(holder)
    return holder.pid


def _enable(parent, controllers):
    """Returns False while `parent` has processes, which may start others while they are moved."""
    # Only the machine's root cgroup has no type, and it may keep its processes.
    if (parent / "cgroup.type").exists() and (pids := (parent / "cgroup.procs").read_text().split()):
        (parent / LEAF).mkdir(exist_ok=True)
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                (parent / LEAF / "cgroup.procs").write_text(pid)
        return False
    try:
        (parent / "cgroup.subtree_control").write_text(" ".join(f"+{it}" for it in controllers))
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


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
def _group(controller):
    own = re.search(rf"[:,]{controller}(?:,\w+)*:/(.*)", Path("/proc/self/cgroup").read_text())
    with contextlib.ExitStack() as cleanup:
        try:
            parent = ROOT / controller / own[1] if own else delegated(controller)
            group = Group(parent / f"weir-test-{os.getpid()}", bool(own))
            for directory in (group.path, group.inner):
                directory.mkdir()
                cleanup.callback(directory.rmdir)
        except OSError as error:
            raise Skipped(f"cannot create a {controller} cgroup: {error}") from error
        cleanup.callback(group.empty)
        yield group


@contextlib.contextmanager
def memory_group(limit_bytes):
    with _group("memory") as group:
        group.limit(limit_bytes)
        yield group


@contextlib.contextmanager
def cpu_group(processors):
    with _group("cpu") as group:
        # The period of a new cgroup is 100 ms.
        (group.path / ("cpu.cfs_quota_us" if group.is_v1 else "cpu.max")).write_text(str(int(processors * 100_000)))
        yield group
