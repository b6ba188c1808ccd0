"""`weir backup`, restores, and a server that starts on an inconsistent copy. The random runs check backups under load."""

import fcntl
import json
import os
import shutil
import subprocess

import pytest

from manual.test_commands import GUIDE, Terminal, sections
from operate.monitoring import get
from tier.partition import check_history, on_files, small_topic, write
from weirtest import brokers, wire
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.tiered import await_offloaded
from weirtest.weir import Weir, files_of, fill, read_all, topic_of

STAGING = "weir-backup-*-delete"


def command(server, to, *more):
    return [brokers.BINARY, "backup", server.dir / "server.properties", "--to", to, *more]


def refusal(*arguments):
    done = subprocess.run(command(*arguments), capture_output=True, text=True, timeout=WAIT, check=False)
    equal(done.returncode, 1, f"the exit code after {done.stderr}")
    return done.stderr


def start_fails(test, log_dirs):
    server = Weir(test, test.name("refused"), data=log_dirs, wait=False)
    server.kill()
    return server.start_fails()


def paused_stream(server):
    """A backup whose instant is fixed, and which waits for the reader of its pipe."""
    backup = subprocess.Popen(command(server, "-"), stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0)
    return backup, backup.stdout.read(1)


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_a_backup_of_two_directories_is_restored(test, is_running):
    server = Weir(test, overrides={"log.dirs": f"{test.scratch}/a,{test.scratch}/b"})
    client, topics, copy = server.wire(), [topic_of(test, server, name) for name in "st"], test.scratch / "copy"
    written = [fill(server, topic, 50) for topic in topics]
    equal(client.delete_records(topics[0], 0, 10), (0, 10), "DeleteRecords")
    wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", topics[0], 0, 20) == 0, "a commit")
    if not is_running:
        server.stop()
    test.run(*command(server, copy))
    equal([it for it in (copy, *copy.rglob("*")) if it.stat().st_mode & 0o077], [], "files that others can read")
    before = files_of(copy)
    check("overwrites nothing" in refusal(server, copy) and files_of(copy) == before, "an earlier backup is changed")
    check("inside the log directory" in refusal(server, test.scratch / "a" / "copy"), "a backup in a log directory")
    check("log.dirs lacks 1" in refusal(server, test.scratch / "half", "--override", f"log.dirs={test.scratch}/a"), "a forgotten directory")
    wait_until(lambda: not list(test.scratch.glob(f"[ab]/{STAGING}")), "the links are removed")
    for wrong in (copy, copy / "dir-1"):
        check("it has 2 directories" in start_fails(test, wrong), f"a start on {wrong}")
    restored = Weir(test, "restored", overrides={"log.dirs": f"{copy}/dir-1,{copy}/dir-2"})
    for _ in range(2):
        equal([read_all(restored, topics[0], start=10), read_all(restored, topics[1])], [written[0][10:], written[1]], "the records")
        equal(restored.wire().offset_for(topics[0], 0, -2), (0, 10), "the log start")
        wait_until(lambda restored=restored: restored.wire().committed("g", topics[0], 0) == (0, 20), "the commit")
        check(not restored.said(" ERROR ") and not restored.said(" WARN ", "weir_storage"), restored.tail())
        restored.kill()
        restored.start()
    test.prove("records, the log start and offsets are restored, and wrong directories are refused")


def test_a_stream_has_one_instant_while_the_server_goes_on(test):
    server = Weir(test, overrides={"log.retention.check.interval.ms": 100, "log.initial.task.delay.ms": 0, "log.segment.delete.delay.ms": 0})
    client, topics = server.wire(), [topic_of(test, server, name, **{"segment.bytes": 1 << 20}) for name in ("a", "expired", "removed")]
    written = [fill(server, topic, 30, size=100_000) for topic in topics]
    backup, first = paused_stream(server)
    fill(server, topics[0], 5)
    equal(client.alter(topics[1], {"retention.ms": 1})[0], 0, "the change of retention")
    equal(client.call("DeleteTopics", names=[topics[2]], timeout_ms=60_000)["topics"][0]["error"], 0, "DeleteTopics")
    wait_until(lambda: [it.stat().st_size for it in server.segments(topics[1])[-2:]] == [0], "retention deletes the segments")
    check("another backup is in progress" in refusal(server, test.scratch / "second"), "a second backup")
    stream = first + backup.communicate(timeout=WAIT)[0]
    equal(backup.returncode, 0, "the exit code")
    for name, data in (("whole", stream), ("cut", stream[:len(stream) // 2])):
        (test.scratch / name).mkdir()
        test.run("tar", "-xC", name, stdin=data, ok=data is stream)
    check("was not written or extracted to its end" in start_fails(test, test.scratch / "cut"), "half a stream")
    for name, damage, cause in [("missing", lambda it: shutil.rmtree(it / f"{topics[0]}-0"), f"{topics[0]}-0 is missing"),
                                ("unmarked", lambda it: (it / "weir-backup").unlink(), "weir-backup is missing"),
                                ("short", lambda it: os.truncate(next(it.glob(f"{topics[1]}-0/*.log")), 1), f"the files of {topics[1]}-0 have")]:
        damage(copy := shutil.copytree(test.scratch / "whole", test.scratch / name))
        check(cause in start_fails(test, copy), cause)
    restored = Weir(test, "restored", data=test.scratch / "whole")
    equal([read_all(restored, it) for it in topics], written, "the records")
    test.prove("later records, retention and a deletion do not reach the backup, and four kinds of incomplete copy are refused")


def test_a_restart_ends_a_backup(test):
    server = Weir(test)
    fill(server, topic_of(test, server), 30, size=100_000)
    backup, _ = paused_stream(server)
    server.kill()
    server.start()
    stream, errors = backup.communicate(timeout=WAIT)
    check(backup.returncode == 1 and b"the server has ended the backup" in errors and b"weir-backup-complete" not in stream, errors)
    test.run(*command(server, test.scratch / "next"))
    member = ["--override", "process.roles=broker", "--override", "controller.quorum.voters=2@127.0.0.1:1", "--override",
              f"listeners=PLAINTEXT://{server.bootstrap}"]
    check("MirrorMaker" in refusal(server, test.scratch / "member", *member), "a cluster member")
    test.prove("the interrupted backup fails, the next one works, and a cluster member is refused")


def test_an_abandoned_request_leaves_no_links(test):
    server = Weir(test)
    request = os.open(server.partition("__cluster_metadata"), os.O_RDONLY)
    fcntl.flock(request, fcntl.LOCK_EX)
    wait_until(lambda: server.dirs(f"{STAGING}/outcome"), "the links are made")
    os.close(request)
    wait_until(lambda: not server.dirs(STAGING), "the links are removed")
    test.prove("the links end with the process that has asked for them")


@pytest.mark.seconds(4)
def test_a_restored_server_deletes_no_remote_segment(test):
    with on_files(test) as server:
        small_topic(client := server.wire(), "t")
        write(client, "t", 0, 93)
        await_offloaded(server, "t")
        test.run(*command(server, test.scratch / "copy"))
        objects, properties = set(server.store.objects()), {k: v for k, v in server.properties.items() if k.startswith("remote.")}
        restored = Weir(test, "restored", data=test.scratch / "copy", overrides=properties)
        check_history(restored.wire(), "t", 0, 93)
        equal(restored.wire().call("DeleteTopics", names=["t"], timeout_ms=60_000)["topics"][0]["error"], 0, "DeleteTopics")
        wait_until(lambda: "weir-restored" in get(restored.http, "/health")[1], "/health says why nothing is deleted")
        equal(set(server.store.objects()), objects, "the remote objects")
        check_history(client, "t", 0, 93)
    restored.stop()
    (restored.data / "weir-restored").unlink()
    restored.start()
    wait_until(lambda: not any(it.endswith(".log") for it in server.store.objects()), "the objects are deleted without the marker")
    test.prove("the original still reads its remote segments after the copy has deleted the topic")


def test_a_group_skips_nothing_after_a_restore_of_older_partitions(test):
    test.expect_errors("records at the end of the log are missing", "its records are lost")
    server = Weir(test)
    older, lost, old_copy = topic_of(test, server, "older"), topic_of(test, server, "lost"), test.scratch / "old"

    def consume(count):
        return [test.run(brokers.BINARY, "consume", "-b", server.bootstrap, it, "-G", "billing", "--from-beginning", "-c", count) for it in (older, lost)]
    for topic in (older, lost):
        fill(server, topic, 10)
        if topic == older:
            shutil.copytree(server.partition(older), old_copy)
        fill(server, topic, 5)
    consume(15)
    equal(server.wire().commit("tool", older, 0, 1000), 0, "a commit without a member")
    server.stop()
    for topic in (older, lost):
        shutil.rmtree(server.partition(topic))
    old_copy.rename(server.partition(older))
    server.start()
    check(server.said("WARN", "group billing had read records that 2 partitions"), server.tail())
    health = json.loads(get(server.http, "/health")[1])
    check(health["status"] == "degraded" and all(f"{it}-0" in health["problems"]["lost_records"] for it in (older, lost)), health)
    for topic in (older, lost):
        equal(server.wire().produce(topic, 0, wire.batch([b"new"] * 20))[0], 0, "Produce")
    server.kill()
    server.start()
    for group, topic, offset in (("billing", older, 10), ("billing", lost, 0), ("tool", older, 1000)):
        wait_until(lambda it=(group, topic, 0), offset=offset: server.wire().committed(*it) == (0, offset), f"the offset of {group} in {topic}")
    test.prove("the group continues with the new records, also after another crash, and /health names the lost partition")


def test_the_guide(test):
    address = f"127.0.0.1:{brokers.free_port()}"
    terminal = Terminal(test, test.scratch, {}, {"WEIR_BOOTSTRAP_SERVER": address, "KAFKA_LISTENERS": f"PLAINTEXT://{address}", "KAFKA_HTTP_LISTENER": ""})
    terminal.start("weir server")
    terminal.run("seq 3 | weir produce orders")
    for title in ("Make a backup", "Restore it"):
        terminal.follow(sections(GUIDE / "back-up.md")[title])
    equal(terminal.run("weir consume orders --from-beginning -e").split(), ["1", "2", "3"], "the restored records")
    terminal.stop()
    test.prove(f"the {terminal.count} commands of the guide work")
