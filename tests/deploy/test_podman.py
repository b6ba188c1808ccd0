"""The tests' own podman applies limits, and leaves nothing on the machine."""

import json
import os
import signal
from pathlib import Path

import pytest

from weirtest.kit import check, equal, wait_until
from weirtest.podman import HOME, Podman, image


@pytest.mark.root
@pytest.mark.external
@pytest.mark.timeout(1800)
def test_containers_cgroups_and_files_end_with_a_killed_test(test):
    name, record = image(), test.scratch / "holder"
    if (pid := os.fork()) == 0:
        try:
            os.setsid()
            podman = Podman(test)
            podman.start(name, "--network=none", arguments=["sleep", "infinity"])
            record.write_text(str(podman.holder.pid))
        finally:
            os.killpg(0, signal.SIGKILL)
    os.waitpid(pid, 0)
    check(record.exists(), "the container did not start")
    # The kernel removes only a cgroup without processes.
    cgroup = f"weir-podman-{record.read_text()}"
    wait_until(lambda: not list(HOME.glob(f"run-{pid}-*")), "the removal of podman's directory")
    left = [directory for directory, _, _ in os.walk("/sys/fs/cgroup") if Path(directory).name == cgroup]
    check(not left, "cgroups are left:", left)
    test.prove("after kill -9 of a test's process group, its container, cgroups and storage are gone")


@pytest.mark.root
@pytest.mark.external
@pytest.mark.timeout(1800)
def test_a_container_has_its_memory_limit(test):
    with Podman(test) as podman:
        plan = json.loads(podman("run", "--rm", "--network=none", "--memory=128m", image(), "plan", "--format=json"))
    equal(plan["container_bytes"], 128 << 20, "the planned size")
    test.prove("weir plans for the limit of its container")
