"""Delays, holds or fails the syncs of a process, through a library that is loaded into it."""

from weirtest.kit import Test
from weirtest.weir import Weir, preloaded

SOURCE = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* SYNC_CONTROL names a file: empty or missing, or milliseconds to wait, or -1 to fail, or -2 to wait until it changes. */
static int control(void) {
    const char *path = getenv("SYNC_CONTROL");
    FILE *file = path ? fopen(path, "r") : NULL;
    int value = 0;
    if (file) {
        if (fscanf(file, "%d", &value) != 1) value = 0;
        fclose(file);
    }
    if (value > 0) usleep(value * 1000);
    return value;
}

static int is_chosen(int fd) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, getenv("SYNC_PATH"));
}

static int sync_with(const char *name, int fd) {
    int value = 0;
    while (is_chosen(fd) && (value = control()) == -2) usleep(1000);
    if (value < 0) { errno = EIO; return -1; }
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    return real(fd);
}

int fdatasync(int fd) { return sync_with("fdatasync", fd); }
int fsync(int fd) { return sync_with("fsync", fd); }
"""
FAIL, HOLD = -1, -2


class Syncs:
    """`prefix` runs a command with the library. It affects the files whose path contains `path`."""

    def __init__(self, test: Test, path: str = "/") -> None:
        self.file = test.scratch / "control"
        self.prefix = preloaded(test, SOURCE, SYNC_CONTROL=self.file, SYNC_PATH=path)
        self.set(0)

    def set(self, value: int) -> None:
        """Milliseconds that each sync takes in addition, or FAIL or HOLD."""
        new = self.file.with_suffix(".new")
        new.write_text(str(value))
        new.rename(self.file)

    def server(self, test: Test, **overrides: str) -> Weir:
        return Weir(test, overrides=overrides, prefix=self.prefix)
