"""A log directory: two servers on one, its identity lost, what crashes left in it."""

import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from weirtest import brokers
from weirtest import wire
from weirtest.kit import Skipped, check, equal, wait_until
from weirtest.weir import Mount, SEGMENT_BYTES, Weir, admin, checkpoint, files_of, fill, read_all, still, topic_of

# A client's metadata refresh must not recreate a deleted topic.
NO_AUTO_CREATION = {"auto.create.topics.enable": "false"}


def test_a_second_server(test):
    first = Weir(test, overrides={"log.flush.offset.checkpoint.interval.ms": 100})
    topic = topic_of(test, first)
    fill(first, topic, 100)
    wait_until(lambda: checkpoint(first, "replication-offset-checkpoint").get((topic, 0)) == 100, "the last checkpoint")
    before = still(first.data)
    text = (first.dir / "server.properties").read_text()
    text = text.replace(str(first.port), str(brokers.free_port())).replace(f"http.listener={first.http}", "http.listener=")
    other = test.scratch / "second.properties"
    other.write_text(text)
    done = subprocess.run([first.command[0], "server", str(other)], capture_output=True, text=True, timeout=120,
                          stdin=subprocess.DEVNULL)
    check(done.returncode == 1, f"exit code {done.returncode}\n{done.stderr[-1500:]}")
    check("in use by another process" in done.stderr and str(first.data) in done.stderr, done.stderr[-1500:])
    equal(files_of(first.data), before, "files after the second server")
    test.prove("it exits with 1 and the reason, without changing the directory")
    fill(first, topic, 100, first=100)
    equal(first.stop(), 0, "exit code of the first server on SIGTERM")
    first.start()
    equal(len(read_all(first, topic)), 200, "records")
    test.prove("the first one keeps running, shuts down on SIGTERM and has all records")


def test_meta_properties(test):
    server = Weir(test)
    topic = topic_of(test, server)
    acked = fill(server, topic, 50)
    cluster = admin(server).list_topics(timeout=60).cluster_id
    equal(server.stop(), 0, "exit code")
    file = server.data / "meta.properties"
    for content in (b"", b"\0" * 40, b"version=1\n", None):
        file.unlink()
        if content is not None:
            file.write_bytes(content)
        before = files_of(server.data)
        said = server.start_fails()
        mend = ("recreate the file", "cluster.id=") if content is None else ("restore the file",)
        check(str(file) in said and all(word in said for word in mend), said)
        equal(files_of(server.data), before, "files")
        file.touch()
    test.prove("empty, corrupt, truncated or missing: startup is refused with repair instructions, and nothing is written")
    file.write_text(f"version=1\nnode.id=1\ncluster.id={cluster}\n")
    server.start()
    equal(read_all(server, topic), acked, "records")
    equal(admin(server).list_topics(timeout=60).cluster_id, cluster, "cluster id")
    test.prove("after that repair, all data is present")


def test_refused_startup(test):
    server = Weir(test)
    topic = topic_of(test, server, partitions=2)
    acked = fill(server, topic, 50)
    equal(server.stop(), 0, "exit code")
    before = files_of(server.data)
    check(".kafka_cleanshutdown" in before, "the stop left no marker")
    taken = socket.create_server(("127.0.0.1", 0))
    for setting, words in ((f"listeners=PLAINTEXT://127.0.0.1:{taken.getsockname()[1]}", ("cannot listen on PLAINTEXT://",)),
                           (f"http.listener=127.0.0.1:{taken.getsockname()[1]}", ("http.listener", "another address")),
                           ("node.id=2", ("node.id",)), ("max.partitions=1", ("max.partitions",)),
                           ("memory.budget.bytes=16777216", ("memory.budget.bytes",))):
        done = subprocess.run([*server.command, "--override", setting, "--override", "controller.quorum.voters="],
                              capture_output=True, text=True, timeout=120, stdin=subprocess.DEVNULL)
        check(done.returncode == 1, f"{setting}: exit code {done.returncode}\n{done.stderr[-1500:]}")
        check(all(word in done.stderr for word in words), f"{setting}: {done.stderr[-1500:]}")
        equal(files_of(server.data), before, f"files after a start with {setting}")
    taken.close()
    server.start()
    check(not server.said("recovered from an unclean shutdown"), "the clean stop before the refused starts is forgotten")
    equal(read_all(server, topic), acked, "records")
    test.prove("a port in use, another node's id, too many partitions or too small a budget: exit code 1 with the reason, "
               "no file changes, and the next startup still sees a clean shutdown")


@pytest.mark.root
def test_unmounted_mount_point(test):
    point, table = test.scratch / "disk", test.scratch / "fstab"
    point.mkdir()
    if not Path("/etc/fstab").exists():
        raise Skipped("there is no /etc/fstab to put another in the place of")
    table.write_text(f"# as an administrator writes it\n/dev/vdz1 {point} ext4 nofail 0 2\n")
    in_place = 'mount --bind "$0" /etc/fstab && exec "$@"'
    prefix = ["unshare", "--mount", "sh", "-c", in_place, str(table)]
    if subprocess.run([*prefix, "true"], capture_output=True, stdin=subprocess.DEVNULL).returncode != 0:
        raise Skipped("a mount namespace is not allowed here")
    with Mount(point, "-t", "tmpfs", "-o", "size=32m", "tmpfs") as disk:
        if not disk.allowed:
            raise Skipped("mounting a tmpfs is not allowed here")
        server = Weir(test, data=point / "log", prefix=prefix)
        topic = topic_of(test, server)
        acked = fill(server, topic, 50)
        equal(server.stop(), 0, "exit code")
        away = test.scratch / "away"
        shutil.copytree(point / "log", away)
    said = server.start_fails()
    check(f"{point} is a mount point in /etc/fstab that is not mounted" in said, said)
    check("--override log.dirs.auto.format=true" in said, said)
    equal(list(point.iterdir()), [], "files below the mount point")
    with Mount(point, "-t", "tmpfs", "-o", "size=32m", "tmpfs"):
        shutil.copytree(away, point / "log")
        server.start()
        equal(read_all(server, topic), acked, "records")
        equal(server.stop(), 0, "exit code")
    server.command += ["--override", "log.dirs.auto.format=true"]
    server.start()
    equal(admin(server).list_topics(timeout=60).topics, {}, "topics of a first start that was asked for")
    test.prove("if log.dirs is below an unmounted mount point of /etc/fstab, startup is refused and nothing is formatted; "
               "after mounting, all data is present; log.dirs.auto.format=true overrides the check")


def test_leftover_files(test):
    server = Weir(test)
    topic = topic_of(test, server, **{"segment.bytes": SEGMENT_BYTES})
    acked = fill(server, topic, 320, size=10_000, one_by_one=True)
    server.kill()
    sealed = server.segments(topic)[0]
    stem = sealed.name[:20]
    here = server.partition(topic)
    for suffix in ("log", "index", "timeindex"):
        # As a crash leaves it between the two renames of a finished compaction: the original and its replacement.
        shutil.copy(here / f"{stem}.{suffix}", here / f"{stem}.{suffix}.swap")
    junk = [f"{'0' * 17}991.log.deleted", f"{stem}.index.deleted", f"{'0' * 17}999.log.cleaned", f"{stem}.snapshot.tmp",
            "leader-epoch-checkpoint.tmp", "partition.metadata.tmp"]
    for name in junk:
        (here / name).write_bytes(b"junk")
    for name in ("recovery-point-offset-checkpoint.tmp", "meta.properties.tmp"):
        (server.data / name).write_bytes(b"junk")
    deleted = server.data / ("gone-0." + "a" * 32 + "-delete")
    stray = server.data / ("lost-0." + "b" * 32 + "-stray")
    for directory in (deleted, stray):
        shutil.copytree(here, directory)
    server.start()
    equal(read_all(server, topic), acked, "records")
    left = [p.name for p in here.iterdir() if p.suffix in (".swap", ".deleted", ".cleaned", ".tmp") and ".rolled" not in p.suffixes]
    equal(left, [], "leftovers in the partition's directory")
    wait_until(lambda: not deleted.exists(), "the -delete directory is removed")
    check((stray / sealed.name).exists(), "the -stray directory was touched")
    equal(server.stop(), 0, "exit code")
    server.start()
    equal(read_all(server, topic), acked, "records after a clean stop")
    test.prove(".swap files are completed; .deleted, .cleaned, .tmp and -delete are removed; -stray is kept; no record is "
               "lost")


def test_crash_during_topic_deletion(test):
    server = Weir(test, overrides=NO_AUTO_CREATION)
    keep, gone = topic_of(test, server, "keep"), topic_of(test, server, "gone", 2)
    acked = fill(server, keep, 20)
    fill(server, gone, 20)
    for index in range(2):
        shutil.copytree(server.partition(gone, index), test.scratch / f"{gone}-{index}")
    foreign = server.data / "foreign-0"
    admin(server).delete_topics([gone])[gone].result(60)
    server.kill()
    # The removal is in the metadata log, and the crash came before the directories got their new names.
    for index in range(2):
        shutil.copytree(test.scratch / f"{gone}-{index}", server.partition(gone, index))
    shutil.copytree(test.scratch / f"{gone}-0", foreign)
    (foreign / "partition.metadata").write_text("version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAw")
    server.start()
    wait_until(lambda: not server.dirs(gone + "-*") and not server.dirs("*-delete"),
               lambda: f"the deletion goes on: {server.dirs('*')}")
    equal([name[:9] for name in server.dirs("*-stray")], ["foreign-0"], "directories kept aside")
    equal(read_all(server, keep), acked, "records of the other topic")
    test.prove("the deletion resumes after the crash; a directory that never belonged to a topic is kept as a stray")


@pytest.mark.seconds(17)
def test_crash_loop(test):
    server = Weir(test, overrides=NO_AUTO_CREATION)
    keep = topic_of(test, server, "keep")
    done = []
    for round_ in range(8):
        name = test.name(f"round{round_}")
        topic_of(test, server, name=name, partitions=4)
        done += fill(server, keep, 25, first=25 * round_)
        admin(server).delete_topics([name])[name].result(60)
        server.kill()
        point = checkpoint(server, "recovery-point-offset-checkpoint").get((keep, 0), 0)
        check(point >= 25 * round_, f"round {round_}: the recovery point is {point}, before the end of the previous run")
        piled = server.dirs("*-delete")
        check(len(piled) <= 8, f"round {round_}: {len(piled)} directories wait for their removal")
        server.start()
        server.said_soon("flushed the recovered logs")
    wait_until(lambda: not server.dirs("*-delete"), lambda: f"-delete directories remain: {server.dirs('*')}")
    equal(server.dirs("*-stray"), [], "stray directories")
    equal(read_all(server, keep), sorted(done), "records")
    test.prove("8 crashes after seconds of uptime: no -delete directory remains, and the recovery points advance each time")
    test.prove(f"ready {server.start_seconds * 1000:.0f} ms after the restart that follows kill -9")



class SeveralDirectories:
    """A server with three log directories, the first of which has the metadata log, and eight partitions in them."""

    def __init__(self, test):
        self.dirs = [test.scratch / f"disk{i}" / "log" for i in range(3)]
        for path in self.dirs:
            path.parent.mkdir()
        self.server = Weir(test, data=self.dirs[0], overrides={"log.dirs": ",".join(map(str, self.dirs)), **NO_AUTO_CREATION})
        self.topic = topic_of(test, self.server, partitions=8)
        self.acked = {p: fill(self.server, self.topic, 20, partition=p) for p in range(8)}
        self.homes = {p: next(i for i, d in enumerate(self.dirs) if (d / f"{self.topic}-{p}").is_dir()) for p in range(8)}
        equal(len(set(self.homes.values())), 3, "directories that partitions are in")

    def reads(self, only=(0, 1, 2)):
        for partition, home in self.homes.items():
            if home in only:
                equal(read_all(self.server, self.topic, partition), self.acked[partition], f"records of partition {partition}")

    def out(self, home):
        """The partitions of a missing directory: no leader, no answer, and no second directory."""
        described = admin(self.server).list_topics(self.topic, timeout=60).topics[self.topic].partitions
        for partition in (p for p, where in self.homes.items() if where == home):
            equal((described[partition].leader, described[partition].error.code()), (-1, wire.NO_LEADER), "leader and error")
            one = self.server.wire()
            equal(one.produce(self.topic, partition, wire.batch([b"x"]))[0], wire.STORAGE, "error of an append")
            equal(one.fetch(self.topic, partition, 0)[0], wire.STORAGE, "error of a read")
            found = [d for d in self.dirs if (d / f"{self.topic}-{partition}").exists()]
            equal(found, [], f"directories of partition {partition}")
        equal(self.server.health(), 503, "health")
        equal(self.server.metric("kafka_log_logmanager_offlinelogdirectorycount"), 1, "offline directories by the metric")
        lines = [line for line in self.server.log.read_bytes()[self.server.log_before:].decode().splitlines() if " ERROR " in line]
        check(len(lines) < 6, f"{len(lines)} lines of errors: {lines[:8]}")
        check(self.server.said("ERROR", "a log directory is missing", "partitions=", f"{self.topic}-"), "nothing is said")


def emptied(path):
    for entry in path.iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()


@pytest.mark.seconds(25)
def test_one_of_several_is_missing_at_startup(test):
    test.expect_errors("a log directory is missing", "log directory is offline")
    several = SeveralDirectories(test)
    server, gone = several.server, several.dirs[1]
    elsewhere = test.scratch / "elsewhere"
    for power, leaves_empty in (("stop", False), ("kill", True)):
        getattr(server, power)()
        gone.rename(elsewhere)
        if leaves_empty:
            gone.mkdir()
        server.start()
        several.reads(only=(0, 2))
        several.out(1)
        equal(gone.exists(), leaves_empty, "there is a directory in place of the missing one")
        check(not (gone / "meta.properties").exists(), "the place of the missing one was formatted")
        name = topic_of(test, server, "meanwhile", partitions=4)
        fill(server, name, 5, partition=3)
        # A second start without it knows no less than the first.
        server.kill()
        server.start()
        several.out(1)
        server.stop()
        if gone.exists():
            shutil.rmtree(gone)
        elsewhere.rename(gone)
        server.start()
        several.reads()
        equal(server.health(), 200, "health")
        equal([d for path in several.dirs for d in path.glob("*-stray")], [], "stray directories")
    test.prove("unmounted, renamed or emptied: its partitions have no leader, return KAFKA_STORAGE_ERROR and are not "
               "recreated elsewhere; other partitions and topic creation work; when it returns, all data is present")


@pytest.mark.seconds(15)
def test_no_usable_directory(test):
    test.expect_errors("a log directory is missing", "log directory is offline")
    several = SeveralDirectories(test)
    server = several.server
    server.stop()
    for path in several.dirs:
        path.rename(path.with_name("away"))
    several.dirs[1].with_name("away").rename(several.dirs[1])
    said = server.start_fails()
    check("metadata log" in said and str(several.dirs[0]) in said and "mount it" in said, said)
    check(not (several.dirs[0] / "meta.properties").exists(), "the place of the metadata log was formatted")
    several.dirs[0].rmdir() if several.dirs[0].exists() else None
    for i in (0, 2):
        several.dirs[i].with_name("away").rename(several.dirs[i])
    metadata = several.dirs[0] / "__cluster_metadata-0"
    metadata.rename(test.scratch / "metadata")
    said = server.start_fails()
    check("metadata log" in said and f"{several.topic}-" in said, said)
    (test.scratch / "metadata").rename(metadata)
    server.start()
    several.reads()
    equal([d for path in several.dirs for d in path.glob("*-stray")], [], "stray directories")
    test.prove("without the metadata log or its directory, startup is refused with instructions")
    alone = Weir(test, name="alone", data=test.scratch / "data", overrides={"metadata.log.dir": str(test.scratch / "meta")})
    topic = topic_of(test, alone)
    acked = fill(alone, topic, 20)
    alone.stop()
    alone.data.rename(test.scratch / "away")
    said = alone.start_fails()
    check("no usable log directory" in said and str(alone.data) in said, said)
    shutil.rmtree(alone.data, ignore_errors=True)
    (test.scratch / "away").rename(alone.data)
    alone.start()
    equal(read_all(alone, topic), acked, "records")
    test.prove("with the metadata log on its own disk and no data directory, startup is refused and the directory is not "
               "created")


@pytest.mark.seconds(15)
def test_added_removed_and_replaced_directories(test):
    test.expect_errors("a log directory is missing", "log directory is offline", "partition directory is missing",
                       "assigned to another log directory")
    several = SeveralDirectories(test)
    server = several.server
    text = (server.dir / "server.properties").read_text()
    more = test.scratch / "disk3" / "log"
    old = ",".join(map(str, several.dirs))

    def restart(paths):
        server.stop()
        (server.dir / "server.properties").write_text(text.replace(old, ",".join(map(str, paths))))
        server.start()
    restart([*several.dirs, more])
    check((more / "meta.properties").exists(), "it was not formatted")
    check(not server.said("ERROR"), server.tail())
    topic_of(test, server, partitions=8)
    check(len(list(more.glob("*-[0-9]"))) >= 4, "the new directory is not filled first")
    several.reads()
    moved = next(p for p, home in several.homes.items() if home == 1)
    server.stop()
    shutil.move(several.dirs[1] / f"{several.topic}-{moved}", more)
    server.start()
    several.reads()
    server.stop()
    # Found in two places: the one that the metadata knows is it.
    shutil.copytree(more / f"{several.topic}-{moved}", several.dirs[0] / f"{several.topic}-{moved}")
    server.start()
    several.reads()
    equal(len(list(several.dirs[0].glob(f"{several.topic}-{moved}.*-stray"))), 1, "copies set aside")
    server.stop()
    home = next(p for p, where in several.homes.items() if where == 2)
    shutil.rmtree(several.dirs[2] / f"{several.topic}-{home}")
    server.start()
    check(server.said("ERROR", "partition directory is missing", f"{several.topic}-{home}"), "nothing is said of the lost partition")
    test.prove("a directory added to log.dirs is formatted and filled first; a manually moved partition is found; of two "
               "copies of a partition, the one in the metadata is used; a removed directory is reported")
    disk = several.dirs[1]
    server.stop()
    cluster = next(line for line in (several.dirs[0] / "meta.properties").read_text().splitlines() if "cluster.id" in line)
    emptied(disk)
    server.start()
    check(server.said("ERROR", "only if it is permanently lost"), "the way out is not told")
    server.stop()
    (disk / "meta.properties").write_text(f"version=1\nnode.id=1\n{cluster}\n")
    server.start()
    lost = [p for p, where in several.homes.items() if where == 1 and p != moved]
    for partition in lost:
        equal(server.wire().produce(several.topic, partition, wire.batch([b"x"]))[0], wire.STORAGE, "error of an append")
    fresh = topic_of(test, server, "fresh", partitions=12)
    check(list(disk.glob(f"{fresh}-*")), "nothing is put into the replaced directory")
    admin(server).delete_topics([several.topic])[several.topic].result(60)
    topic_of(test, server, name=several.topic, partitions=8)
    for partition in range(8):
        fill(server, several.topic, 1, partition=partition)
    equal(server.health(), 200, "health")
    test.prove("a lost disk can be replaced as the message describes: its partitions stay offline until their topic is "
               "deleted, and new partitions use the new disk")
