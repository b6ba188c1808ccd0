"""A log directory on an ext4 file system of its own, which can fill up, stall, fail or lose power. Needs root."""

import contextlib
import ctypes
import errno
import fcntl
import os
import struct
from pathlib import Path

from weirtest.kit import Skipped, check
from weirtest.slow_disk import Volume, run

SIZE_BYTES = 512 << 20
CLONE_NEWNS, AT_FDCWD, RENAME_EXCHANGE = 0x20000, -100, 2
EXT4_IOC_SHUTDOWN, AFTER_SYNC, WITHOUT_SYNC = 0x8004587D, 0, 2
_LIBC = ctypes.CDLL(None, use_errno=True)


def use_private_mounts() -> None:
    """This thread's later mounts, and their loop devices, are released when the process and its children have ended."""
    if _LIBC.unshare(CLONE_NEWNS):
        raise Skipped(f"cannot create a mount namespace: {os.strerror(ctypes.get_errno())}")
    run("mount", "--make-rprivate", "/")


def set_blocked(directory: Path, blocked: bool) -> None:
    """Atomically exchanges a directory and a file, which keeps a broker from creating it again."""
    if directory.is_file() != blocked:
        other = directory.with_suffix(".away")
        other.touch()
        check(not _LIBC.renameat2(AT_FDCWD, bytes(directory), AT_FDCWD, bytes(other), RENAME_EXCHANGE), os.strerror(ctypes.get_errno()))


class Disk(Volume):
    """It lasts as long as the mount namespace. `lose_power` and `repair` need a stopped broker."""

    FORMAT_OPTIONS = ("-m0", "-b1024", "-Elazy_itable_init=1,lazy_journal_init=1")

    def __init__(self, image: Path, path: Path) -> None:
        super().__init__(path, SIZE_BYTES >> 20, image=image)
        self.log_dir, self.stalling = path / "data", contextlib.ExitStack()
        self.create()

    def _shut_down(self, mode: int) -> None:
        self.relieve()
        descriptor = os.open(self.mounted(), os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", mode))
        finally:
            os.close(descriptor)

    def stall(self, seconds: float) -> None:
        """Writes wait this long, again and again, with 0.1 s in between."""
        self.relieve()
        self.stalling.enter_context(self.frozen(seconds))

    def fill(self) -> None:
        self.relieve()
        with open(self.path / "ballast", "wb") as file:
            try:
                os.posix_fallocate(file.fileno(), 0, SIZE_BYTES)
            except OSError as error:
                check(error.errno == errno.ENOSPC, error)

    def relieve(self) -> None:
        """Ends `stall` and `fill`."""
        self.stalling.close()
        if os.path.exists(ballast := self.path / "ballast"):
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
        run("umount", self.path)
        self.mount()
        set_blocked(self.log_dir, False)
        self.sync()
