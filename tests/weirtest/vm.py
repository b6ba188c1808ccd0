"""Debian's kernel under QEMU, with an initramfs of busybox. Run tests/deploy/setup_systemd.sh --full first."""

import shutil
from pathlib import Path

from weirtest import brokers
from weirtest.kit import check

HOME = brokers.INTEROP / "vm"
# All but the first three only shorten the boot.
KERNEL_OPTIONS = "console=ttyS0 quiet panic=-1 cryptomgr.notests mitigations=off no_timer_check nokaslr init_on_alloc=0 rodata=off tsc=reliable"
INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc && mount -t sysfs sysfs /sys && mount -t devtmpfs devtmpfs /dev
for module in {modules}; do insmod /$module; done
"""


def module_files(names):
    """The files of these modules, each after those that it needs. A module that is built into the kernel has none."""
    [directory] = HOME.glob("lib/modules/*")
    lines = [line.replace(":", "").split() for line in (directory / "modules.dep").read_text().splitlines()]
    needs = {Path(files[0]).stem: files[::-1] for files in lines if files}
    return [directory / file for file in dict.fromkeys(file for name in names for file in needs.get(name, []))]


def pack(test, root, modules, script):
    """Makes the test's initramfs of the directory `root`. Its first process loads `modules` and runs `script`."""
    check(HOME.exists(), "the kernel is missing: run tests/deploy/setup_systemd.sh --full")
    for directory in ("bin", "dev", "proc", "sys"):
        (root / directory).mkdir(parents=True)
    shutil.copy(HOME / "bin/busybox", root / "bin")
    names = [Path(shutil.copy(it, root)).name for it in module_files(modules)]
    (root / "init").write_text(INIT.format(modules=" ".join(names)) + script)
    (root / "init").chmod(0o755)
    test.run("sh", "-c", 'find . | "$0" cpio -o -H newc >"$1"', HOME / "bin/busybox", test.scratch / "initramfs.cpio", cwd=root)


def boot(test, console, *options):
    """Returns QEMU's process. The machine has only the devices of `options`, and writes its output to the file `console`."""
    [kernel] = HOME.glob("boot/vmlinuz-*")
    console.write_text("")
    # Under nested virtualization KVM can be present and yet hang the guest, so the processor is always emulated.
    return test.spawn("qemu-system-x86_64", "-accel", "tcg", "-nodefaults", "-display", "none", "-no-reboot", "-kernel", kernel,
                      "-initrd", "initramfs.cpio", "-append", KERNEL_OPTIONS, "-serial", f"file:{console}", *options)
