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


def _run(*command: object) -> str:
    return subprocess.check_output(list(map(str, command)), text=True, stdin=subprocess.DEVNULL).strip()


class Volume(contextlib.ExitStack):
    """Mounted at `path` inside a `with`. Each read of the device takes `read_ms`; the page cache is as fast as ever."""

    def __init__(self, path: Path, size_mib: int = 512, read_ms: int = 0) -> None:
        super().__init__()
        self.path, self.size_mib, self.read_ms = path, size_mib, read_ms

    def __enter__(self) -> Self:
        try:
            self._mount()
        except (OSError, subprocess.CalledProcessError) as error:
            self.close()
            raise Skipped(f"cannot mount a loop device: {error}") from error
        return self

    def _mount(self) -> None:
        self.path.mkdir(parents=True)
        backing = self.path.with_suffix(".img")
        _run("mkfs.ext4", "-q", "-b", 4096, "-E", "lazy_itable_init=0,lazy_journal_init=0", backing, f"{self.size_mib}M")
        self.callback(backing.unlink)
        if self.read_ms:
            backing = self._delay(backing)
        device = _run("losetup", "--find", "--show", *(["--direct-io=on"] if self.read_ms else []), backing)
        self.callback(_run, "losetup", "--detach", device)
        _run("blockdev", "--setra", 256, device)
        _run("mount", device, self.path)
        self.callback(_run, "umount", "--lazy", self.path)

    def _delay(self, image: Path) -> Path:
        delayed = self.path.with_suffix(".nbd") / "device"
        delayed.parent.mkdir()
        self.server = subprocess.Popen([*DIE_WITH_PARENT, "nbdfuse", str(delayed), "--socket-activation", "nbdkit", "--exit-with-parent",
                                        "--filter=delay", "file", str(image), f"rdelay={self.read_ms}ms"])
        self.callback(self.server.wait)
        self.callback(self.server.kill)
        wait_until(delayed.exists, "nbdfuse serves the image")
        self.callback(_run, "umount", "--lazy", delayed.parent)
        return delayed

    def evict(self, pattern: str) -> None:
        """Drops the files that match from the page cache."""
        _run("sync", "--file-system", self.path)
        for path in self.path.rglob(pattern):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Every write to the file system blocks."""
        check(self.path.is_mount(), f"{self.path} is not mounted")
        # It thaws when its input closes, so also if this process is killed.
        with subprocess.Popen(["sh", "-c", "fsfreeze -f . && echo && { read -r _; fsfreeze -u .; }"], cwd=self.path, stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, start_new_session=True) as freezer:
            check(freezer.stdout and freezer.stdout.readline(), f"cannot freeze {self.path}")
            yield

    @contextlib.contextmanager
    def hung(self) -> Iterator[None]:
        """The device completes no request. Needs `read_ms`."""
        self.server.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.server.send_signal(signal.SIGCONT)
