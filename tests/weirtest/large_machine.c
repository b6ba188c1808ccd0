/* Makes a process see 64 CPUs, and delays or holds its calls on some files.
 *
 * The link $RULE points to "MILLISECONDS CALLS PATTERN". A call that is named in CALLS, on a path that matches the shell pattern, takes
 * that long. With -1, it appends its path to $HELD and waits until the rule is removed. Syncs do not reach the disk, because all
 * emulated disks share one. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <fnmatch.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifndef REAL_CPUS
int sched_getaffinity(int pid, size_t size, void *set) { memset(set, 0, size); memset(set, 255, 8); return 0; }
#endif

#ifndef REAL_FILES
static void delay(const char *call, int fd, const char *name) {
    char rule[256] = "", calls[64], pattern[128], link[32], path[1024] = "";
    int milliseconds;
    if (readlink(getenv("RULE"), rule, sizeof rule - 1) < 0 || sscanf(rule, "%d %63s %127s", &milliseconds, calls, pattern) != 3) return;
    if (!strstr(calls, call)) return;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (fd >= 0 && readlink(link, path, 512) < 0) return;
    strncat(path, name, 500);
    if (fnmatch(pattern, path, 0)) return;
    if (milliseconds >= 0) { usleep(1000 * milliseconds); return; }
    int held = syscall(SYS_openat, AT_FDCWD, getenv("HELD"), O_WRONLY | O_APPEND | O_CREAT, 0600);
    dprintf(held, "%s\n", path);
    close(held);
    while (readlink(getenv("RULE"), rule, sizeof rule) > 0) usleep(20000);
}

int fsync(int fd) { delay("sync", fd, ""); return 0; }
int fdatasync(int fd) { return fsync(fd); }
ssize_t pread64(int fd, void *out, size_t size, off64_t at) { delay("read", fd, ""); return syscall(SYS_pread64, fd, out, size, at); }
int unlinkat(int fd, const char *name, int flags) { delay("unlink", fd, name); return syscall(SYS_unlinkat, fd, name, flags); }
int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }
int rename(const char *from, const char *to) { delay("rename", -1, from); return renameat(AT_FDCWD, from, AT_FDCWD, to); }
int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    delay("open", -1, path);
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
#endif
