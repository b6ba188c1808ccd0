"""A store that has none of the recorded segments: an empty mount point, or a wrong prefix."""

import shutil
import subprocess

import pytest

from tier.partition import await_objects, await_offset, check_history, health, object_path, offset_of, on_files, small_topic, total, write
from weirtest import stores
from weirtest.kit import Skipped, equal, wait_until
from weirtest.proxy import Proxy
from weirtest.tiered import EARLIEST_LOCAL, Tiered
from weirtest.weir import Mount

WRONG = "has none of the recorded segments"


def await_failing(server, reasons):
    """Waits until /health gives each partition a reason that has these words."""
    def is_shown():
        page = health(server)
        shown = {it["partition"]: str(it) for it in page["remote_storage"]["first"]}
        return all(words in shown.get(partition, "") for partition, words in reasons.items()) and page
    equal(wait_until(is_shown, lambda: f"/health shows {reasons}: {health(server)}")["status"], "degraded", "/health")


def await_ok(server):
    wait_until(lambda: health(server)["status"] == "ok", lambda: f"/health recovers: {health(server)}")


@pytest.mark.parametrize("restarts", [
    pytest.param(True, id="an_empty_mount_point_at_startup_gets_no_segment", marks=pytest.mark.seconds(3)),
    pytest.param(False, id="a_mount_point_that_becomes_empty_gets_no_segment", marks=pytest.mark.seconds(3)),
])
def test_empty_mount_point(test, restarts):
    with on_files(test) as server:
        client, store = server.wire(), server.store
        for topic in ("old", "trimmed"):
            small_topic(client, topic)
            write(client, topic, 0, 63)
            await_offset(client, topic, EARLIEST_LOCAL, 60)
        volume = store.dir.rename(test.scratch / "volume")
        store.dir.mkdir()
        if restarts:
            client = server.crash()
        small_topic(client, "new")
        write(client, "old", 63, 123)
        write(client, "new", 0, 63)
        equal(client.delete_records("trimmed", 0, 60), (0, 60), "DeleteRecords")
        await_failing(server, {"old-0": WRONG, "new-0": WRONG, "trimmed-0": "cannot delete segments"})
        equal((store.objects(), [offset_of(client, topic, EARLIEST_LOCAL) for topic in ("old", "new")]), ({}, [60, 0]), "objects, local starts")
        volume.rename(store.dir)
        for topic, end in (("old", 123), ("new", 63)):
            await_offset(client, topic, EARLIEST_LOCAL, end - 3)
            check_history(client, topic, 0, end)
        await_objects(store, "trimmed", [])
        await_ok(server)
        test.prove("nothing is copied or deleted, also for a new topic, and /health says why; all continues when the volume returns")


@pytest.mark.seconds(2)
@pytest.mark.root
def test_a_volume_that_is_unmounted_before_the_first_copy_gets_no_segment(test):
    mount = Mount(test.scratch / "store", "-t", "tmpfs", "tmpfs")
    if not mount.allowed:
        raise Skipped("mounting a tmpfs is not allowed here")
    with on_files(test) as server:
        client = server.wire()
        small_topic(client, "t")
        subprocess.run(["umount", mount.path], check=True)
        write(client, "t", 0, 63)
        await_failing(server, {"t-0": "is no longer a mount point"})
        equal(server.store.objects(), {}, "objects in the mount point")
        Mount(mount.path, "-t", "tmpfs", "tmpfs")
        await_offset(client, "t", EARLIEST_LOCAL, 60)
        check_history(client, "t", 0, 63)
        test.prove("no recorded segment is needed to notice it; copying continues after the next mount")


@pytest.mark.seconds(2)
def test_a_store_that_lost_its_segments_is_used_once_that_is_confirmed(test):
    with on_files(test) as server:
        client, store = server.wire(), server.store
        small_topic(client, "t")
        write(client, "t", 0, 33)
        await_offset(client, "t", EARLIEST_LOCAL, 30)
        shutil.rmtree(store.dir / "kafka-tiered-storage")
        write(client, "t", 33, 63)
        await_failing(server, {"t-0": "create the object weir-store-confirmed"})
        (store.dir / "weir-store-confirmed").touch()
        await_offset(client, "t", EARLIEST_LOCAL, 60)
        equal(client.delete_records("t", 0, 30), (0, 30), "DeleteRecords")
        wait_until(lambda: total(server, "logmetadatacount") == 1, "the lost segment is forgotten")
        check_history(client, "t", 30, 63)
        await_ok(server)
        test.prove("/health names the object that confirms it")


@pytest.mark.seconds(2)
def test_local_retention_stops_while_the_store_is_wrong(test):
    with on_files(test) as server:
        client, store = server.wire(), server.store
        for topic in ("idle", "busy"):
            small_topic(client, topic, local_retention_bytes=-2)
            write(client, topic, 0, 63)
        wait_until(lambda: total(server, "logmetadatacount") == 4, "all closed segments are copied")
        away = (store.dir / "kafka-tiered-storage").rename(test.scratch / "away")
        write(client, "busy", 63, 93)
        await_failing(server, {"busy-0": WRONG})
        for topic in ("idle", "busy"):
            equal(client.alter(topic, {"local.retention.bytes": 1})[0], 0, "IncrementalAlterConfigs")
        # Retention of an untiered topic shows that two rounds have passed.
        small_topic(client, "plain", remote_storage_enable="false", retention_bytes=1)
        for end in (63, 126):
            write(client, "plain", end - 63, end)
            wait_until(lambda: len(server.segments("plain", 0)) == 1, "retention runs")
        equal([offset_of(client, topic, EARLIEST_LOCAL) for topic in ("idle", "busy")], [0, 0], "local starts")
        away.rename(store.dir / "kafka-tiered-storage")
        for topic, end in (("idle", 63), ("busy", 93)):
            await_offset(client, topic, EARLIEST_LOCAL, end - 3)
            check_history(client, topic, 0, end)
        test.prove("copied segments of all partitions stay local until the store is back")


@pytest.mark.seconds(5)
def test_an_unreadable_segment_does_not_stop_copying(test):
    with on_files(test) as server:
        client, store = server.wire(), server.store
        small_topic(client, "t")
        write(client, "t", 0, 33)
        await_offset(client, "t", EARLIEST_LOCAL, 30)
        # A link to itself fails for root too.
        path = object_path(store, "t", 0, "log")
        away = path.rename(test.scratch / "away")
        path.symlink_to(path)
        write(client, "t", 33, 63)
        await_offset(client, "t", EARLIEST_LOCAL, 60)
        away.replace(path)
        check_history(client, "t", 0, 63)
        test.prove("another object shows that the store is the right one")


@pytest.mark.seconds(3)
def test_copies_that_begin_together_pass_the_quota_one_at_a_time(test):
    rate = "remote.log.manager.copy.max.bytes.per.second"
    with on_files(test, {rate: 1}) as server:
        client = server.wire()
        small_topic(client, "t", 12)
        for partition in range(12):
            write(client, "t", 0, 33, partition)
        wait_until(lambda: total(server, "logmetadatacount") == 1, "the first copy")
        client = server.crash()
        wait_until(lambda: total(server, "logmetadatacount") >= 2, "a copy after the restart")
        equal(total(server, "copyrequests_total"), 1, "copies since the restart")
        equal(client.alter("", {rate: 1 << 30}, kind=4)[0], 0, "IncrementalAlterConfigs")
        wait_until(lambda: total(server, "logmetadatacount") == 12, "all copies at the new rate")
        test.prove("one of eleven waiting segments is copied, and the others follow when the quota is raised")


@pytest.mark.seconds(3)
@pytest.mark.external
def test_a_copy_does_not_count_if_the_store_became_empty_during_it(test):
    store = stores.Minio(test.scratch / "store")
    proxy = Proxy(store.port)
    with Tiered(test, store, store.properties(proxy.port)) as server:
        client = server.wire()
        small_topic(client, "t")
        write(client, "t", 0, 33)
        await_offset(client, "t", EARLIEST_LOCAL, 30)
        proxy.gate.clear()
        write(client, "t", 33, 63)
        wait_until(lambda: proxy.held, "the next upload begins")
        for key in store.objects():
            store.remove(key)
        proxy.gate.set()
        await_failing(server, {"t-0": WRONG})
        equal((total(server, "logmetadatacount"), offset_of(client, "t", EARLIEST_LOCAL)), (1, 30), "remote segments and local start")
        test.prove("the uploaded segment stays local")


@pytest.mark.parametrize("kind", [
    pytest.param("MinIO", id="minio_a_wrong_prefix_gets_no_segment", marks=pytest.mark.seconds(4)),
    pytest.param("Azurite", id="azurite_a_wrong_prefix_gets_no_segment", marks=[pytest.mark.full, pytest.mark.seconds(10)]),
    pytest.param("HDFS", id="hdfs_a_wrong_prefix_gets_no_segment", marks=[pytest.mark.jvm, pytest.mark.full, pytest.mark.seconds(40)]),
])
@pytest.mark.external
def test_wrong_prefix(test, kind):
    with Tiered(test, stores.KINDS[kind](test.scratch / "store")) as server:
        client, file = server.wire(), server.dir / "server.properties"
        small_topic(client, "t")
        write(client, "t", 0, 33)
        await_offset(client, "t", EARLIEST_LOCAL, 30)
        right, objects = file.read_text(), server.store.objects()
        file.write_text(right + f"remote.log.storage.url={server.properties['remote.log.storage.url']}/typo\n")
        client = server.crash()
        write(client, "t", 33, 63)
        await_failing(server, {"t-0": WRONG})
        equal((server.store.objects(), offset_of(client, "t", EARLIEST_LOCAL)), (objects, 30), "objects and local start")
        file.write_text(right)
        client = server.crash()
        await_offset(client, "t", EARLIEST_LOCAL, 60)
        check_history(client, "t", 0, 63)
        test.prove("nothing is copied, and /health says why; the right prefix has the whole history")
