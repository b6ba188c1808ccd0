"""A log directory on an ext4 file system of its own, which can fill up, stall, fail or lose power. Needs root."""

import ctypes
import errno
import fcntl
import os
import struct
import subprocess
from pathlib import Path

from weirtest.kit import Skipped, check

SIZE_BYTES = 512 << 20
CLONE_NEWNS, AT_FDCWD, RENAME_EXCHANGE = 0x20000, -100, 2
EXT4_IOC_SHUTDOWN, AFTER_SYNC, WITHOUT_SYNC = 0x8004587D, 0, 2
# Ends, with the file system thawed, when its input closes. A process that waits for a frozen one could not be killed.
STALL = 'while read -rt 0.1; [ $? -gt 128 ]; do fsfreeze -f . || exit; read -rt "$1"; fsfreeze -u .; done'
_LIBC = ctypes.CDLL(None, use_errno=True)


def use_private_mounts() -> None:
    """This thread's later mounts, and their loop devices, are released when the process and its children have ended."""
    if _LIBC.unshare(CLONE_NEWNS):
        raise Skipped(f"cannot create a mount namespace: {os.strerror(ctypes.get_errno())}")
    _run("mount", "--make-rprivate", "/")


def set_blocked(directory: Path, blocked: bool) -> None:
    """Atomically exchanges a directory and a file, which keeps a broker from creating it again."""
    if directory.is_file() != blocked:
        other = directory.with_suffix(".away")
        other.touch()
        check(not _LIBC.renameat2(AT_FDCWD, bytes(directory), AT_FDCWD, bytes(other), RENAME_EXCHANGE), os.strerror(ctypes.get_errno()))


def _run(*command: object) -> None:
    done = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    check(done.returncode == 0, *command, done.stderr)


class Disk:
    """`lose_power` and `repair` need a stopped broker."""

    def __init__(self, image: Path, mount_point: Path) -> None:
        self.image, self.mount_point, self.log_dir = image, mount_point, mount_point / "data"
        self.staller: subprocess.Popen[bytes] | None = None
        mount_point.mkdir()
        with open(image, "wb") as file:
            file.truncate(SIZE_BYTES)
        _run("mkfs.ext4", "-q", "-m0", "-b1024", "-Elazy_itable_init=1,lazy_journal_init=1", image)
        self._mount()

    def _mount(self) -> None:
        _run("mount", "-t", "ext4", "-o", "loop,noinit_itable", self.image, self.mount_point)

    def _mounted(self) -> Path:
        """Without the mount, a fault would hit the machine's own file system."""
        check(self.mount_point.is_mount(), f"{self.mount_point} is not mounted")
        return self.mount_point

    def _shut_down(self, mode: int) -> None:
        self.relieve()
        descriptor = os.open(self._mounted(), os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", mode))
        finally:
            os.close(descriptor)

    def sync(self) -> None:
        _run("sync", "--file-system", self.mount_point)

    def stall(self, seconds: float) -> None:
        """Writes wait this long, again and again, with 0.1 s in between."""
        self.relieve()
        self.staller = subprocess.Popen(["bash", "-c", STALL, "stall", str(seconds)], cwd=self._mounted(), stdin=subprocess.PIPE,
                                        start_new_session=True)

    def fill(self) -> None:
        self.relieve()
        with open(self.mount_point / "ballast", "wb") as file:
            try:
                os.posix_fallocate(file.fileno(), 0, SIZE_BYTES)
            except OSError as error:
                check(error.errno == errno.ENOSPC, error)

    def relieve(self) -> None:
        """Ends `stall` and `fill`."""
        if staller := self.staller:
            self.staller = None
            staller.communicate()
            check(staller.returncode == 0, f"cannot freeze {self.mount_point}")
        if os.path.exists(ballast := self.mount_point / "ballast"):
            ballast.unlink()

    def fail(self) -> None:
        """Reads and writes get EIO. No data is lost."""
        self._shut_down(AFTER_SYNC)

    def lose_power(self) -> None:
        """Discards all that the kernel has not written to the device."""
        self._shut_down(WITHOUT_SYNC)
        self.repair()

    def repair(self) -> None:
        self.relieve()
        _run("umount", self.mount_point)
        self._mount()
        set_blocked(self.log_dir, False)
        self.sync()
