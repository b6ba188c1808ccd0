"""Starts and enters the namespaces of namespaces.sh, in which podman and systemd run."""

import subprocess
from pathlib import Path

from weirtest import cgroups

# A program joins the cgroups of the namespace, so that those which it makes are below them. It enters the cgroup namespace last,
# because with systemd's mount option nsdelegate, nothing in that namespace may move a process that is outside.
JOIN = """set -e
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then groups=(/sys/fs/cgroup/commands); else groups=(/sys/fs/cgroup/*); fi
for it in "${groups[@]}"; do echo 0 >"$it/cgroup.procs"; done
exec nsenter --target 1 --cgroup "$@"
"""


def hold(directory, scratch, stderr=None):
    """Returns a process that prints the id of a process in the namespaces, and holds them until its standard input is closed."""
    parent = cgroups.delegated("memory", "pids") if cgroups.is_unified() else ""
    # In a session of its own, the script survives the kill of the test's process group, and cleans up.
    return subprocess.Popen(["bash", Path(__file__).with_suffix(".sh"), directory, scratch, parent], cwd="/", stdin=subprocess.PIPE,
                            stdout=subprocess.PIPE, stderr=stderr, text=True, start_new_session=True)


def prefix(pid, directory="/"):
    """A command that runs the one after it in the namespaces of `pid`."""
    return ["nsenter", "--target", pid, "--mount", "--net", "--pid", f"--wdns={directory}", "bash", "-c", JOIN, "-"]
