"""Power cuts: QEMU is killed while one broker writes to XFS and another to ext4. The clients and what they were told are outside the machine.

Run tests/deploy/setup_systemd.sh --full first."""

import concurrent.futures
import contextlib
import hashlib
import random
import re
import shutil
import threading
import time

import pytest

from weirtest import brokers, frames, server_log, vm, wire
from weirtest.budgeted import await_coordinator
from weirtest.kit import WAIT, check, equal, wait_until

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.external, pytest.mark.timeout(7200)]

MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "crc32c_generic", "xfs", "ext4")
CUTS, PARTITIONS, WRITERS = 20, 2, 4
# Segments roll often, and the largest batches go through the spool.
PROPERTIES = {"log.segment.bytes": 2 << 20, "message.max.bytes": 2 << 20, "offsets.topic.num.partitions": 1, "memory.budget.bytes": "64MiB"}
SIZES = {100: 120, 5_000: 60, 100_000: 8, 1_200_000: 1}
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
RETRIABLE = (14, 15, 16)
INIT = """
export LD_LIBRARY_PATH=/lib64
ip link set lo up && ip link set eth0 up && ip address add 10.0.2.15/24 dev eth0
mount -t ext4 -o ro /dev/vdc /opt
{brokers}
wait
"""


def digest(batch):
    """Covers all of a batch but its offset, length and leader epoch."""
    return hashlib.sha256(batch[16:]).digest()


class Broker:
    """A broker on a disk of its own, and everything that it has acknowledged."""

    def __init__(self, test, file_system):
        self.file_system, self.port, self.disk = file_system, brokers.free_port(), test.scratch / f"{file_system}.img"
        self.address = f"127.0.0.1:{self.port}"
        self.batches, self.topics, self.committed = {}, set(), -1
        # The file is sparse. weir preallocates only while more than 4 GiB are free.
        test.run("truncate", "--size=6G", self.disk)
        test.run(f"mkfs.{file_system}", "-q", self.disk)

    def write(self, partition, seed, is_cut):
        chosen, client = random.Random(seed), wire.Wire(self.address)
        while not is_cut.is_set():
            [size] = chosen.choices(list(SIZES), list(SIZES.values()))
            batch = wire.batch([chosen.randbytes(size)])
            error, offset = client.produce("t", partition, batch)
            equal(error, 0, f"the error of Produce on {self.file_system}")
            check((partition, offset) not in self.batches, f"offset {offset} of t-{partition} on {self.file_system} was given out twice")
            self.batches[partition, offset] = digest(batch)

    def commit(self, topic, is_cut):
        client = wire.Wire(self.address)
        equal(client.create_topic(topic), 0, "CreateTopics")
        self.topics.add(topic)
        while not is_cut.is_set():
            error = client.commit("g", "t", 0, self.committed + 1)
            # A commit that times out on the slow machine is not acknowledged, and is sent again as a consumer would.
            check(error == 0 or error in RETRIABLE, f"OffsetCommit has the error {error}")
            self.committed += error == 0

    def lost(self, since):
        """What was acknowledged and is missing or different. Of the batches, only those after the first `since` are read."""
        client, wanted = wire.Wire(self.address), dict(list(self.batches.items())[since:])
        await_coordinator(client)
        for partition in range(PARTITIONS):
            offset = min((at for index, at in wanted if index == partition), default=0)
            while data := client.fetch("t", partition, offset, 4 << 20)[4]:
                for position, first, last, size in wire.batches(data):
                    if wanted.get((partition, first)) == digest(data[position:position + size]):
                        del wanted[partition, first]
                    offset = last + 1
        error, committed = client.committed("g", "t", 0)
        equal(error, 0, "the error of OffsetFetch")
        return {"batches": len(wanted), "topics": len(self.topics - set(client.topics())), "commits": max(0, self.committed - committed)}


class Machine:
    """Debian's kernel with an initramfs of busybox, and weir on a disk of its own. Its network reaches nothing, and only the brokers' ports lead into it."""

    def __init__(self, test, properties):
        self.test, self.console = test, test.scratch / "console.log"
        self.brokers = [Broker(test, "xfs"), Broker(test, "ext4")]
        root = test.scratch / "initramfs"
        for directory in ("lib64", "opt", *(it.file_system for it in self.brokers)):
            (root / directory).mkdir(parents=True)
        (test.scratch / "opt").mkdir()
        test.run("strip", "-o", "opt/weir", brokers.BINARY)
        test.run("mkfs.ext4", "-q", "-O", "^has_journal", "-d", "opt", "opt.img", "1G")
        # The machine has no ld.so.cache, so all libraries go into the loader's own directory.
        for library in re.findall(r"(/\S+) \(0x", test.run("ldd", brokers.BINARY)):
            shutil.copy(library, root / "lib64")
        starts = []
        for device, broker in zip(("vda", "vdb"), self.brokers, strict=True):
            name = broker.file_system
            settings = PROPERTIES | properties | {"log.dirs": f"/{name}/data", "listeners": f"PLAINTEXT://0.0.0.0:{broker.port}",
                                                  "advertised.listeners": f"PLAINTEXT://{broker.address}", "http.listener": ""}
            overrides = " ".join(f"--override {key}={value}" for key, value in settings.items())
            starts.append(f"(mount -t {name} /dev/{device} /{name} && NO_COLOR=1 /opt/weir server {overrides}; echo {name} has ended) &")
        vm.pack(test, root, MODULES, INIT.format(brokers="\n".join(starts)))

    @contextlib.contextmanager
    def powered(self):
        """Boots the machine, waits for its brokers, and cuts the power at the end."""
        forwards = "".join(f",hostfwd=tcp:{it.address}-:{it.port}" for it in self.brokers)
        qemu = vm.boot(
            self.test, self.console, "-m", "512",
            "-netdev", f"user,id=net,restrict=on{forwards}", "-device", "virtio-net-pci,netdev=net,romfile=",
            *(word for it in self.brokers for word in ("-drive", f"file={it.disk},format=raw,if=virtio")),
            "-drive", "file=opt.img,format=raw,if=virtio,readonly=on")

        def serve():
            log = self.console.read_text(errors="replace")
            check(qemu.poll() is None and "has ended" not in log, f"the machine or a broker has ended:\n{log[-3000:]}")
            return log.count(": started ") == len(self.brokers)
        try:
            wait_until(serve, "the brokers serve", 5 * WAIT)
            yield qemu
        finally:
            qemu.kill()
            qemu.wait()
        equal(server_log.problems(self.console.read_text(errors="replace")), [], "panics and ERROR lines")

    def cut_under_load(self, qemu, number):
        chosen, is_cut = random.Random(f"{self.test.seed}-{number}"), threading.Event()
        before = [(len(it.batches), it.committed) for it in self.brokers]

        def until_cut(work, *arguments):
            try:
                work(*arguments, is_cut)
            except frames.Unanswered:
                check(is_cut.is_set(), "a connection was closed before the power was cut")

        def is_loaded():
            return any(it.done() for it in loads) or all(len(it.batches) > batches + 50 and it.committed > committed
                                                         for it, (batches, committed) in zip(self.brokers, before, strict=True))
        with concurrent.futures.ThreadPoolExecutor(len(self.brokers) * (WRITERS + 1)) as pool:
            loads = [pool.submit(until_cut, it.write, writer % PARTITIONS, chosen.random()) for it in self.brokers for writer in range(WRITERS)]
            loads += [pool.submit(until_cut, it.commit, f"before-cut-{number}") for it in self.brokers]
            try:
                wait_until(is_loaded, "both brokers acknowledge records and commits")
                time.sleep(chosen.uniform(0, 2))
            finally:
                # The requests that are under way stay so until the kill, which follows at once.
                is_cut.set()
                qemu.kill()
            for load in loads:
                load.result()

    def losses(self, cuts):
        """Cuts the power so many times, and yields what each file system has lost after each cut. The last check reads everything."""
        checked = [0] * len(self.brokers)
        for number in range(cuts + 1):
            with self.powered() as qemu:
                if number == 0:
                    for broker in self.brokers:
                        client = wire.Wire(broker.address)
                        equal(client.create_topic("t", PARTITIONS), 0, "CreateTopics")
                        await_coordinator(client)
                else:
                    yield {it.file_system: it.lost(since if number < cuts else 0) for it, since in zip(self.brokers, checked, strict=True)}
                if number < cuts:
                    checked = [len(it.batches) for it in self.brokers]
                    self.cut_under_load(qemu, number)


def test_no_synced_record_is_lost(test):
    machine = Machine(test, {"log.flush.interval.messages": 1})
    for number, losses in enumerate(machine.losses(CUTS), 1):
        check(not any(count for lost in losses.values() for count in lost.values()), f"lost in cut {number}: {losses}")
        print(f"cut {number}: nothing is lost of {[len(it.batches) for it in machine.brokers]} batches", flush=True)
    for it in machine.brokers:
        test.prove(f"{it.file_system}: {len(it.batches)} batches, {it.committed + 1} commits and {len(it.topics)} topics survive {CUTS} power cuts")


def test_a_cut_loses_records_that_are_not_synced(test):
    """Without this, the other test could pass because killing QEMU loses nothing."""
    machine = Machine(test, {})
    [losses] = machine.losses(1)
    for it in machine.brokers:
        check(losses[it.file_system]["batches"] > 0, f"nothing was lost on {it.file_system}")
        test.prove(f"{it.file_system}: without log.flush.interval.messages, {losses[it.file_system]['batches']} of {len(it.batches)} batches are lost")
