"""With no byte free, everything that frees disk space works, and so does a restart. Each remedy meets a disk that was filled again."""

import contextlib
import shutil
import subprocess
import threading

import pytest

from weirtest import wire
from weirtest.budgeted import create, produce_to_all, tmpfs
from weirtest.kit import Skipped, check, equal, wait_until
from weirtest.weir import Mount, Weir, read_all

pytestmark = pytest.mark.root

MIB, EARLIEST, LATEST = 1 << 20, -2, -1
LARGE, SMALL = wire.batch([b"x" * 100_000]), wire.batch([b"x" * 1000])


def data_on(test, file_system):
    test.expect_errors("No space left on device")
    if file_system == "tmpfs":
        return tmpfs(test, "16m")
    with open(image := test.scratch / "image", "wb") as file:
        file.truncate(32 * MIB)
    subprocess.run(["mkfs.ext4", "-q", "-m0", "-b4096", str(image)], check=True, stdin=subprocess.DEVNULL)
    if not (mount := Mount(test.scratch / "disk", "-o", "loop", str(image))).allowed:
        raise Skipped("mounting a loop device is not allowed here")
    return mount.path / "data"


def take_the_rest(server):
    """As another program on the same disk would."""
    with open(server.data.parent / "filler", "ab", 0) as file:
        for size in (MIB, 4096):
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(size))


def fill_through(server, topic):
    client = server.wire()
    wait_until(lambda: client.produce(topic, 0, LARGE)[0] == 0, f"{topic} takes records\n{server.tail()}")
    while client.produce(topic, 0, LARGE)[0] == 0:
        pass
    take_the_rest(server)


def is_freed(server):
    wait_until(lambda: shutil.disk_usage(server.data).free > 4 * MIB, lambda: f"space is freed\n{server.tail()}", 25)


def restart(server, is_clean):
    take_the_rest(server)
    if is_clean:
        equal(server.stop(), 0, f"the exit code\n{server.tail()}")
    server.kill()
    take_the_rest(server)
    server.start()
    take_the_rest(server)
    return server.wire()


@pytest.mark.seconds(15)
@pytest.mark.parametrize("file_system", ["tmpfs", "ext4"])
@pytest.mark.alone
def test_every_remedy_works_again_and_again(test, file_system):
    """With the default intervals, Kafka would check retention after 30 s and remove a deleted topic after 60 s."""
    server = Weir(test, data=data_on(test, file_system))
    client = server.wire()
    create(client, "kept")
    equal(client.produce("kept", 0, wire.batch([b"kept"])), (0, 0), "the first append")
    for is_clean in (True, False):
        for remedy in ("retention", "records", "topic"):
            create(client, topic := f"{remedy}-{is_clean}")
            fill_through(server, topic)
            client = restart(server, is_clean)
            # Refusals must not delay the remedy, and these changes go past the end of the metadata log's last block.
            equal(next(filter(None, (client.create_topic(f"refused-{test.name('t')}") for _ in range(200)))), wire.STORAGE, "a new topic")
            equal({client.alter("kept", {"retention.ms": 10 ** 9 + n})[0] for n in range(50)}, {0}, "errors of changed configs")
            take_the_rest(server)
            end = client.offset_for(topic, 0, LATEST)[1]
            if remedy == "retention":
                equal(client.alter(topic, {"retention.ms": 1})[0], 0, "lowering retention.ms")
            elif remedy == "records":
                equal(client.delete_records(topic, 0, -1), (0, end), "DeleteRecords")
            else:
                equal(client.call("DeleteTopics", names=[topic], timeout_ms=60_000)["topics"][0]["error"], 0, "DeleteTopics")
            is_freed(server)
            if remedy != "topic":
                equal(client.offset_for(topic, 0, EARLIEST), (0, end), "the log start")
            wait_until(lambda client=client: client.create_topic(test.name("after")) == 0, "topics can be created again")
    equal(read_all(server, "kept"), [(0, b"kept")], "the records of another topic")
    test.prove("after a clean restart and after kill -9, a lower retention, DeleteRecords and a deletion each free an active segment")


@pytest.mark.seconds(15)
def test_more_partitions_than_the_reserve_has_blocks(test):
    server = Weir(test, data=data_on(test, "tmpfs"))
    client = server.wire()
    partitions = create(client, "wide", 400)
    create(client, "other")
    for offset in range(3):
        produce_to_all(client, partitions, wire.batch([b"x" * 4500]), offset)
    fill_through(server, "other")
    for is_clean in (False, True, True, False):
        client = restart(server, is_clean)
        equal(client.offsets(partitions, LATEST), dict.fromkeys(partitions, 3), "the log ends after a restart")
    done = threading.Event()

    def compete():
        rival = server.wire()
        while not done.is_set():
            rival.produce("other", 0, SMALL)

    (rival := threading.Thread(target=compete)).start()
    try:
        equal(client.alter("wide", {"retention.ms": 1})[0], 0, "lowering retention.ms")
        wait_until(lambda: set(client.offsets(partitions, EARLIEST).values()) == {3}, lambda: f"all records expire\n{server.tail()}")
    finally:
        done.set()
        rival.join()
    test.prove("400 partitions survive four restarts, and their active segments expire while a producer takes all freed space")


@pytest.mark.seconds(3)
def test_appends_work_as_soon_as_space_is_free(test):
    server = Weir(test, data=data_on(test, "tmpfs"))
    create(client := server.wire(), "t")
    take_the_rest(server)
    equal(client.produce("t", 0, LARGE)[0], wire.STORAGE, "an append to the full disk")
    (server.data.parent / "filler").unlink()
    equal(client.produce("t", 0, LARGE), (0, 0), "the next append")
    test.prove("an append does not wait for the next probe of its log")


@pytest.mark.seconds(5)
@pytest.mark.alone
def test_a_restart_with_a_lower_retention(test):
    server = Weir(test, data=data_on(test, "tmpfs"))
    create(server.wire(), "t")
    fill_through(server, "t")
    server.kill()
    server = Weir(test, "lowered", data=server.data, overrides={"log.retention.ms": 1})
    is_freed(server)
    client = server.wire()
    wait_until(lambda: client.produce("t", 0, SMALL)[0] == 0, "appends work again")
    check((server.data / "weir-reserve").stat().st_blocks * 512 >= MIB, "the reserve is not restored")
    test.prove("retention runs at once, and the reserve is whole before appends are accepted")
