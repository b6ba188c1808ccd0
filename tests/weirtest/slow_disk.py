"""An ext4 file system on a loop device, which can be slow, frozen or hung. Needs root, and for a delay nbdkit and nbdfuse."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from weirtest.brokers import DIE_WITH_PARENT
from weirtest.kit import Skipped, check, wait_until

# Ends, with the file system thawed, when its input closes. A process that waits for a frozen one could not be killed.
FREEZE = 'while read -rt 0.1; [ $? -gt 128 ]; do fsfreeze -f . || exit; echo; read -rt "$1"; fsfreeze -u .; done'


def run(*command: object) -> str:
    return subprocess.check_output(list(map(str, command)), text=True, stdin=subprocess.DEVNULL).strip()


class Volume(contextlib.ExitStack):
    """Mounted at `path` inside a `with`. Each read of the device takes `read_ms`; the page cache is as fast as ever."""

    FORMAT_OPTIONS = ("-b4096", "-Elazy_itable_init=0,lazy_journal_init=0")

    def __init__(self, path: Path, size_mib: int = 512, read_ms: int = 0, image: Path | None = None) -> None:
        super().__init__()
        self.path, self.size_mib, self.read_ms, self.image = path, size_mib, read_ms, image or path.with_suffix(".img")

    def __enter__(self) -> Self:
        try:
            self.create()
        except (OSError, subprocess.CalledProcessError) as error:
            self.close()
            raise Skipped(f"cannot mount a loop device: {error}") from error
        return self

    def create(self) -> None:
        self.path.mkdir(parents=True)
        run("mkfs.ext4", "-q", *self.FORMAT_OPTIONS, self.image, f"{self.size_mib}M")
        self.callback(self.image.unlink)
        if self.read_ms:
            self.image = self._delay(self.image)
        self.mount()
        self.callback(run, "umount", "--lazy", self.path)

    def mount(self) -> None:
        """The loop device is released with the mount."""
        run("mount", "-t", "ext4", "-o", "loop,noinit_itable", self.image, self.path)
        device = run("findmnt", "-no", "SOURCE", self.path)
        run("blockdev", "--setra", 256, device)
        if self.read_ms:
            run("losetup", "--direct-io=on", device)

    def mounted(self) -> Path:
        """Without the mount, a fault would hit the machine's own file system."""
        check(self.path.is_mount(), f"{self.path} is not mounted")
        return self.path

    def sync(self) -> None:
        run("sync", "--file-system", self.path)

    def _delay(self, image: Path) -> Path:
        delayed = self.path.with_suffix(".nbd") / "device"
        delayed.parent.mkdir()
        self.server = subprocess.Popen([*DIE_WITH_PARENT, "nbdfuse", str(delayed), "--socket-activation", "nbdkit", "--exit-with-parent",
                                        "--filter=delay", "file", str(image), f"rdelay={self.read_ms}ms"])
        self.callback(self.server.wait)
        self.callback(self.server.kill)
        wait_until(delayed.exists, "nbdfuse serves the image")
        self.callback(run, "umount", "--lazy", delayed.parent)
        return delayed

    def evict(self, pattern: str) -> None:
        """Drops the files that match from the page cache."""
        self.sync()
        for path in self.path.rglob(pattern):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    @contextlib.contextmanager
    def frozen(self, seconds: float = 86_400) -> Iterator[None]:
        """Every write to the file system blocks. After each `seconds`, it thaws for 0.1 s."""
        with subprocess.Popen(["bash", "-c", FREEZE, "freeze", str(seconds)], cwd=self.mounted(), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                              start_new_session=True) as freezer:
            check(freezer.stdout and freezer.stdout.readline(), f"cannot freeze {self.path}")
            try:
                yield
            finally:
                freezer.communicate()
        check(freezer.returncode == 0, f"cannot freeze {self.path} again")

    @contextlib.contextmanager
    def hung(self) -> Iterator[None]:
        """The device completes no request. Needs `read_ms`."""
        self.server.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.server.send_signal(signal.SIGCONT)
