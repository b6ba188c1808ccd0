"""The faults. Each function begins one, and registers with `stack` what ends it."""

import contextlib
import functools
import itertools
import multiprocessing
import os
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack

from isolated.bystanders import BACKLOG
from isolated.site import CONTROLLER, FOLLOWER, REMOTE, REPLICAS, Site
from overload import RETAINED
from weirtest import batches, brokers, frames, wire
from weirtest.kit import wait_until
from weirtest.links import Host

# The bystanders write 4 MB/s to the follower.
SLOW_MB, CATCH_UP_MB, CROWD_MB, CROWD = 2, 8, 6, 150
OVERLOAD_MB, OVERLOAD_PRODUCERS = 400, 16


def impair(host: Host, stack: ExitStack, mb_per_second: float) -> None:
    stack.callback(host.heal)
    if mb_per_second:
        host.limit(mb_per_second)
    else:
        host.silence()


def link(node_id: int, mb_per_second: float, site: Site, stack: ExitStack) -> None:
    impair(site.router.nodes[node_id], stack, mb_per_second)


def topic_for(site: Site, stack: ExitStack, replicas: list[list[int]], config: dict[str, int] | None = None) -> str:
    topic: str = site.cluster.create_topic(replicas, config)
    stack.callback(site.cluster.delete_topic, topic)
    return topic


def crowd(site: Site, stack: ExitStack, count: int, request: Callable[[wire.Wire, int], object], mb_per_second: float) -> Host:
    """Connections to broker 1 that share a link and repeat a request. Returns when all of them have connected."""
    host, context = Host(site.router), multiprocessing.get_context("fork")
    connected = context.Value("i", 0)

    def repeat(number: int) -> None:
        for attempt in itertools.count():
            with contextlib.suppress(OSError, frames.Unanswered), contextlib.closing(site.cluster[1].wire()) as client:
                client.offset_for(BACKLOG, 0, -1)
                with connected.get_lock():
                    connected.value += attempt == 0
                wait_until(lambda: connected.value == count, "the other connections", pause=0.1)
                while True:
                    request(client, number)
            time.sleep(1)

    def run() -> None:
        brokers.die_with_parent()
        for number in range(count):
            threading.Thread(target=repeat, args=(number,)).start()
    process = context.Process(target=run)
    impair(host, stack, mb_per_second)
    with host.entered():
        process.start()
    stack.callback(process.kill)
    wait_until(lambda: connected.value == count, "the crowd has connected")
    return host


def producers(site: Site, stack: ExitStack) -> Host:
    topic, batch = topic_for(site, stack, [[1]]), batches.build([os.urandom(250_000)], codec="zstd")
    return crowd(site, stack, CROWD, lambda client, _: client.produce(topic, 0, batch), CROWD_MB)


def consumers(site: Site, stack: ExitStack) -> Host:
    return crowd(site, stack, CROWD, lambda client, number: client.fetch(BACKLOG, 0, number % 20), CROWD_MB)


def silenced(begin: Callable[[Site, ExitStack], Host], site: Site, stack: ExitStack) -> None:
    host = begin(site, stack)
    time.sleep(0.3 * site.scale)
    host.silence()


def overload(site: Site, stack: ExitStack) -> None:
    topic, batch = topic_for(site, stack, REPLICAS[:1] * 4, RETAINED), batches.build([os.urandom(16_000)] * 60)
    crowd(site, stack, OVERLOAD_PRODUCERS, lambda client, number: client.produce(topic, number % 4, batch), OVERLOAD_MB * site.scale / 10)


def dead_follower(site: Site, stack: ExitStack) -> None:
    site.cluster[FOLLOWER].kill()
    stack.callback(site.cluster.start, FOLLOWER)


def slow_disk(site: Site, stack: ExitStack) -> None:
    stack.enter_context(site.disk.frozen(2))


def full_disk(site: Site, stack: ExitStack) -> None:
    """The follower is restarted once, as a supervisor would after its exit."""
    follower, filler = site.cluster[FOLLOWER], site.disk.mounted() / "filler"
    follower.stop()
    with open(filler, "wb") as file:
        for log2 in range(33, 11, -1):
            with contextlib.suppress(OSError):
                os.posix_fallocate(file.fileno(), filler.stat().st_size, 1 << log2)
    follower.launch()
    for step in follower.start, filler.unlink, follower.kill:
        stack.callback(step)


def restart(site: Site, stack: ExitStack) -> None:
    topic = topic_for(site, stack, [[1, FOLLOWER]] * 10)
    site.cluster[FOLLOWER].stop()
    site.fill(topic, 10, 3)
    link(FOLLOWER, CATCH_UP_MB, site, stack)
    site.cluster.start(FOLLOWER)


def reassignment(site: Site, stack: ExitStack) -> None:
    site.fill(topic := topic_for(site, stack, [[1]] * 10), 10, 3)
    link(FOLLOWER, CATCH_UP_MB, site, stack)
    for index in range(10):
        site.cluster.reassign(topic, index, [1, FOLLOWER], wait=False)


def silent_store(site: Site, stack: ExitStack) -> None:
    def read(client: wire.Wire, number: int) -> None:
        client.fetch(REMOTE, 0, number % site.remote_end)
        time.sleep(0.5)
    site.store.evict("*.log")
    stack.enter_context(site.store.hung())
    crowd(site, stack, 50, read, OVERLOAD_MB)


FAULTS: dict[str, Callable[[Site, ExitStack], object]] = {
    "none": lambda *_: None,
    "slow-follower": functools.partial(link, FOLLOWER, SLOW_MB),
    "silent-follower": functools.partial(link, FOLLOWER, 0),
    "dead-follower": dead_follower,
    "slow-disk": slow_disk,
    "full-disk": full_disk,
    "restart": restart,
    "reassignment": reassignment,
    "slow-producers": producers,
    "silent-producers": functools.partial(silenced, producers),
    "slow-consumers": consumers,
    "silent-consumers": functools.partial(silenced, consumers),
    "silent-store": silent_store,
    "overload": overload,
    # This fault comes last, because the brokers' metadata does not show when they have recovered from it.
    "silent-controller": functools.partial(link, CONTROLLER, 0),
}
# The faults after which the follower must leave the ISR.
REMOVING = ("slow-follower", "silent-follower", "dead-follower", "full-disk")
