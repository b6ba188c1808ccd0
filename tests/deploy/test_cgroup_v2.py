"""Runs a test of each helper that makes cgroups in a virtual machine with only cgroup v2, whichever version this machine has.

The guest has no network, and its root is an overlay of this machine's. Run setup.sh and setup_systemd.sh --full first."""

import shlex
import sys

import pytest

from weirtest import brokers, podman, vm
from weirtest.kit import check, wait_until

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.external, pytest.mark.timeout(3600)]

TESTS = [
    "test_cgroup.py::test_the_default_budget_is_the_largest_whose_plan_fits",
    "test_cgroup.py::test_the_server_follows_the_plan_and_reports_a_limit_that_is_too_small",
    "test_cgroup.py::test_a_kill_at_the_limit_is_counted",
    "test_cruise_control.py::test_cpu_use_is_a_fraction_of_the_cgroups_quota",
    "test_podman.py::test_a_container_has_its_memory_limit",
    "test_podman.py::test_containers_cgroups_and_files_end_with_a_killed_test",
    "test_systemd.py::test_systemd_boots_and_gives_a_service_its_cgroup",
]
MODULES = ("virtio_pci", "virtiofs", "overlay")
# Serves the directories of its arguments, read-only. Each may be on a file system of its own.
EXPORT = """
mkdir export
for it in "$@"; do mount --bind -o ro "$it" "export$it"; done
mount -t tmpfs tmpfs /run
PATH=$PATH:/usr/lib/qemu:/usr/libexec
exec virtiofsd --socket-path=root.sock -o source="$PWD/export",cache=always,sandbox=chroot,xattr
"""
# podman's own overlays cannot have their layers on an overlay.
INIT = """set -e
ip link set lo up
mkdir /host /changes /new
mount -t virtiofs -o ro root /host
mount -t tmpfs tmpfs /changes
mkdir /changes/upper /changes/work
mount -t overlay -o lowerdir=/host,upperdir=/changes/upper,workdir=/changes/work overlay /new
podman={podman}
mount -t tmpfs tmpfs "/new$podman"
cp -r "/host$podman/uses" "/new$podman"
touch "/new$podman/base.tar"
mkdir "/new$podman/images"
mount --bind "/host$podman/images" "/new$podman/images"
cp /tests.sh /new
cd /new
for it in proc sys dev; do mount --move /$it $it; done
mkdir -p dev/shm dev/pts scratch
ln -s /proc/self/fd dev/fd
for it in run dev/shm scratch; do mount -t tmpfs tmpfs $it; done
mount -t devpts devpts dev/pts
mount -t cgroup2 -o nsdelegate cgroup2 sys/fs/cgroup
"""
HOSTS = {
    # As in a login session, the tests share a cgroup that systemd has not delegated.
    "systemd": r"""
rm -rf .dockerenv etc/fstab etc/systemd/system/* lib/systemd/system-generators
printf '[Unit]\nDefaultDependencies=no\n[Service]\nExecStart=/bin/bash /tests.sh\n' >etc/systemd/system/tests.service
exec switch_root /new /lib/systemd/systemd --unit=tests.service
""",
    # As under `docker run --privileged`, all processes are in the root of a cgroup namespace.
    "container": """
echo +cpu +memory +pids >sys/fs/cgroup/cgroup.subtree_control
mkdir sys/fs/cgroup/container
echo 0 >sys/fs/cgroup/container/cgroup.procs
exec switch_root /new /usr/bin/unshare --cgroup --mount /bin/sh -ec \
  'umount /sys/fs/cgroup; mount -t cgroup2 cgroup2 /sys/fs/cgroup; exec /bin/bash /tests.sh'
""",
}
RUN = """exec >/dev/ttyS0 2>&1 </dev/null
ulimit -n 65536
echo "the tests start in $(</proc/self/cgroup)."
{command} | cat
echo "the tests have ended"
sleep infinity
"""


@pytest.mark.parametrize(("host", "cgroup"), [("systemd", "/system.slice/tests.service"), ("container", "/")], ids=list(HOSTS))
def test_the_tests_make_their_cgroups(test, host, cgroup):
    podman.image()
    tests, root, console = brokers.ROOT / "tests", test.scratch / "initramfs", test.scratch / "console.log"
    command = ["env", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/scratch", "TMPDIR=/scratch", "WEIR_ALLOWED_SKIPS=", f"WEIR_BIN={brokers.BINARY}",
               f"WEIR_INTEROP_DIR={brokers.INTEROP}", f"PYTHONPATH={tests}", sys.executable, "-P", "-m", "pytest", "-c", f"{tests}/pytest.ini",
               "--full", "-n0", "-v", "--assert=plain", *(f"{tests}/deploy/{it}" for it in TESTS)]
    root.mkdir()
    (root / "tests.sh").write_text(RUN.format(command=shlex.join(command)))
    vm.pack(test, root, MODULES, INIT.format(podman=shlex.quote(str(podman.HOME))) + HOSTS[host])
    test.spawn("unshare", "--mount", "sh", "-ec", EXPORT, "-", "/", *(it.resolve() for it in (brokers.ROOT, brokers.INTEROP, brokers.BINARY.parent)))
    wait_until((test.scratch / "root.sock").exists, "the socket of virtiofsd")
    qemu = vm.boot(test, console, "-cpu", "Westmere", "-m", "2G", "-object", "memory-backend-memfd,id=memory,size=2G,share=on",
                   "-numa", "node,memdev=memory", "-chardev", "socket,id=root,path=root.sock", "-device", "vhost-user-fs-pci,chardev=root,tag=root")
    wait_until(lambda: qemu.poll() is not None or b"the tests have ended" in console.read_bytes(), "the end of the tests", 3000, pause=1)
    output = console.read_text(errors="replace")
    check(f"the tests start in 0::{cgroup}." in output and f"= {len(TESTS)} passed in" in output, output[-6000:])
    test.prove(f"from the cgroup {cgroup}, {len(TESTS)} tests with memory limits, a CPU quota, podman and systemd pass, and none skips")
