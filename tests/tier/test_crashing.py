"""kill -9 at every step of copying and deleting, and at random moments."""

import contextlib
import http.client
import itertools
import random
import threading
import time

import pytest

from tier.partition import METADATA, await_objects, await_offset, check_history, offset_of, on_files, small_topic, total, write
from weirtest.frames import Unanswered
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED
from weirtest.weir import preloaded

SOURCE = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* While the file STEPS exists, each step appends a line to it. Its first line is the number of the step that kills. */
static void step(const char *call, const char *path) {
    if (!strstr(path, "kafka-tiered-storage") && !strstr(path, "__remote_log_metadata") && !strstr(path, "/victim")
        && !strstr(path, "log-start-offset")) return;
    if (getenv("ONLY") && !strstr(path, getenv("ONLY"))) return;
    int fd = open(getenv("STEPS"), O_RDWR | O_APPEND);
    FILE *file = fd < 0 ? NULL : fdopen(fd, "a+");
    if (!file) return;
    int fatal = 0, lines = 0, c;
    rewind(file);
    if (fscanf(file, "%d", &fatal) != 1) abort();
    while ((c = fgetc(file)) != EOF) lines += c == '\n';
    fprintf(file, "%s %s\n", call, path);
    fclose(file);
    if (lines == fatal) { kill(getpid(), SIGKILL); pause(); }
}

int fdatasync(int fd) {
    char link[40], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".log")) step("sync", path);
    return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(fd);
}

int rename(const char *from, const char *to) {
    step("rename", to);
    return ((int (*)(const char *, const char *))dlsym(RTLD_NEXT, "rename"))(from, to);
}

int unlink(const char *path) {
    if (!access(path, F_OK)) step("unlink", path);
    return ((int (*)(const char *))dlsym(RTLD_NEXT, "unlink"))(path);
}
"""


def kill_at(steps, number):
    """Creates the file STEPS, which the server must never see empty."""
    partial = steps.with_suffix(".tmp")
    partial.write_text(f"{number}\n")
    partial.rename(steps)


def sweep(test, prepare, act, is_done, verify):
    """Kills the server before each step that `act` causes in turn, each time on a new topic. Returns the steps of a run
    that was not killed."""
    steps = test.scratch / "steps"
    with on_files(test, prefix=preloaded(test, SOURCE, STEPS=steps)) as server:
        for fatal in itertools.count(1):
            topic, client = f"victim{fatal}", server.wire()
            prepare(server, client, topic)
            kill_at(steps, fatal)
            try:
                act(client, topic)
            except Unanswered:
                server.process.wait(120)

            def has_ended(topic=topic):
                try:
                    return server.process.poll() is not None or is_done(server, topic)
                except (OSError, http.client.HTTPException):
                    return False
            wait_until(has_ended, f"step {fatal} or the end")
            taken = steps.rename(test.scratch / "taken").read_text().splitlines()[1:]
            verify(server, server.crash(), topic)
            if len(taken) < fatal:
                test.prove(f"kill -9 before each of {len(taken)} steps: the history is whole, and no object is left over")
                return taken


def kinds(steps):
    """The order of what must be ordered."""
    def kind(step):
        call, path = step.split(" ", 1)
        place = "metadata" if METADATA in path else "remote" if "kafka-tiered-storage" in path else "local"
        return f"{call} {place}"
    return [name for name, _ in itertools.groupby(map(kind, steps))]


@pytest.mark.seconds(15)
def test_every_step_of_a_copy(test):
    def prepare(_, client, topic):
        small_topic(client, topic, remote_storage_enable="false")
        write(client, topic, 0, 33)

    def verify(server, client, topic):
        # Killed at the flush of the last roll, AlterConfigs may not have happened.
        equal(client.alter(topic, {"remote.storage.enable": "true"})[0], 0, "AlterConfigs")
        check_history(client, topic, 0, 33)
        await_offset(client, topic, LATEST_TIERED, 29)
        await_objects(server.store, topic, [0])
        await_offset(client, topic, EARLIEST_LOCAL, 30)
        check_history(client, topic, 0, 33)

    steps = sweep(test, prepare, lambda client, topic: client.alter(topic, {"remote.storage.enable": "true"}),
                  lambda server, topic: not list(server.partition(topic).glob(f"{0:020}.*")), verify)
    order = [kind for kind in kinds(steps) if kind in ("sync metadata", "rename remote", "unlink local")]
    equal([name for name, _ in itertools.groupby(order)], ["sync metadata", "rename remote", "sync metadata", "unlink local"], "steps")
    test.prove("COPY_STARTED is synced before the first object, and COPY_FINISHED before a local file is deleted")


def offloaded(server, client, topic):
    small_topic(client, topic)
    write(client, topic, 0, 63)
    wait_until(lambda: len(server.segments(topic)) == 1 and not list(server.partition(topic).glob(f"{30:020}.*")), "offloading")


def is_deleted(server, remaining):
    return total(server, "logmetadatacount") == remaining and total(server, "deletelagsegments") == 0


@pytest.mark.seconds(12)
def test_every_step_of_a_deletion(test):
    topics = []

    def act(client, topic):
        topics.append(topic)
        equal(client.delete_records(topic, 0, 30), (0, 30), "DeleteRecords")

    def verify(server, client, topic):
        # Killed before the response, DeleteRecords may not have happened.
        equal(client.delete_records(topic, 0, 30), (0, 30), "DeleteRecords")
        await_objects(server.store, topic, [30])
        wait_until(lambda: is_deleted(server, len(topics)), "the deletion is recorded")
        check_history(client, topic, 30, 63)

    steps = sweep(test, offloaded, act, lambda server, _: is_deleted(server, len(topics)), verify)
    order = [kind for kind in kinds(steps) if "local" not in kind]
    equal([name for name, _ in itertools.groupby(order)], ["sync metadata", "unlink remote", "sync metadata"], "steps")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_every_step_of_a_topic_deletion(test):
    def act(client, topic):
        client.call("DeleteTopics", names=[topic], timeout_ms=60_000)

    def verify(server, client, topic):
        act(client, topic)
        await_objects(server.store, topic, [])
        wait_until(lambda: is_deleted(server, 0), "the deletion is recorded")

    sweep(test, offloaded, act, lambda server, _: is_deleted(server, 0), verify)


@pytest.mark.seconds(2)
def test_an_unfinished_copy_that_is_no_longer_wanted_is_removed(test):
    steps = test.scratch / "steps"
    with on_files(test, prefix=preloaded(test, SOURCE, STEPS=steps, ONLY=".timeindex")) as server:
        client = server.wire()
        small_topic(client, "t", remote_storage_enable="false")
        write(client, "t", 0, 33)
        kill_at(steps, 1)
        with contextlib.suppress(Unanswered):
            client.alter("t", {"remote.storage.enable": "true"})
        server.process.wait(120)
        steps.unlink()
        check(server.store.objects(), "the crash left no object")
        # The store is down until the copy is not wanted any more.
        away = server.store.dir.rename(test.scratch / "away")
        server.store.dir.touch()
        client = server.crash()
        equal(client.alter("t", {"remote.log.copy.disable": "true", "local.retention.bytes": -2})[0], 0, "AlterConfigs")
        wait_until(lambda: total(server, "deletelagsegments") == 1, "the copy is given up")
        server.store.restore(away)
        wait_until(lambda: not server.store.objects() and is_deleted(server, 0), "the objects are gone")
        check_history(client, "t", 0, 33)
        test.prove("its objects, complete and partial, are deleted")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_at_random_moments_under_load(test):
    seed = test.seed
    print(f"seed {seed}")
    rng, kept = random.Random(seed), 20 * 31_000
    with on_files(test) as server:
        client, end = server.wire(), 0
        small_topic(client, "t", retention_bytes=kept)
        for _ in range(40):
            killer = threading.Timer(rng.uniform(0.05, 1.2), server.process.kill)
            killer.start()
            try:
                while True:
                    write(client, "t", end, end + 3)
                    end += 3
                    time.sleep(0.004)
            except Unanswered:
                killer.join()
            client = server.crash()
            check(offset_of(client, "t", LATEST) in (end, end + 3), "acknowledged records are lost")
            end = offset_of(client, "t", LATEST)
            check(offset_of(client, "t", EARLIEST) <= max(0, end - 600), "retention deleted too much")
            if rng.random() < 0.25:
                # The crash may have left an empty active segment.
                write(client, "t", end, end + 3)
                end += 3
                last = (end - 1) // 30 * 30
                await_offset(client, "t", EARLIEST_LOCAL, last)
                wait_until(lambda client=client, end=end: end - offset_of(client, "t", EARLIEST) <= 630, "retention")
                start = offset_of(client, "t", EARLIEST)
                await_objects(server.store, "t", range(start, last, 30))
                check_history(client, "t", start, end)
        test.prove(f"40 kills during copying and retention of {end // 30} segments, seed {seed}")
