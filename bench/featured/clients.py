"""Rows for the Rust client beside librdkafka, and for the commands beside kcat. They measure the client's CPU time against weir's broker."""

import contextlib
import functools
import itertools
import json
import resource
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import client
from featured import data
from featured.row import Row
from featured.server import WEIR, Server
from paired import NO_GATE, Figures, Gate, Turn
from weirtest import brokers
from weirtest.kit import equal
from weirtest.measure import MIB

GATE = Gate(1, goal=2)
LIBRDKAFKA, KCAT = "librdkafka", "kcat"
TURN_BYTES = 32 * MIB


@functools.cache
def speed_on(server: Server) -> client.Speed:
    peers = {name: server.stack.enter_context(contextlib.closing(client.Process(name, [*client.build(name, server.directory), server.address])))
             for name in (WEIR, LIBRDKAFKA)}
    for peer in peers.values():
        peer.read_line()
    return client.Speed(server.broker, peers, server.directory)


def library(server: Server, size: int, name: str, action: str, codec: str) -> Iterator[Turn]:
    speed, load = speed_on(server), client.Load(action, size, codec)
    with speed.topic_for(load) as topic:
        yield functools.partial(speed.turn, name, load, topic)


def run(command: Sequence[object], source: Path | None = None, output: Path | None = None) -> float:
    """Returns the command's CPU time."""
    def children_seconds() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    with open(source or "/dev/null", "rb") as stdin, open(output or "/dev/null", "wb") as stdout:
        before = children_seconds()
        subprocess.run([*brokers.DIE_WITH_PARENT, *map(str, command)], stdin=stdin, stdout=stdout, check=True, timeout=600)
        return children_seconds() - before


def produce_lines(server: Server, name: str, size: int, count: int, is_json: bool) -> Figures:
    """kcat reads no JSON, so it gets the same keys and values with a separator."""
    def line(number: int, value: bytes) -> bytes:
        if not is_json:
            return value + b"\n"
        return json.dumps({"key": str(number), "value": value.decode()}).encode() + b"\n" if name == WEIR else b"%d\t%s\n" % (number, value)

    if not (source := server.directory / f"lines-{name}-{size}-{count}-{is_json}").exists():
        with source.open("wb") as file:
            file.writelines(itertools.islice(itertools.cycle(itertools.starmap(line, enumerate(data.values_of(size)))), count))
    command = [brokers.BINARY, "produce", *["-J"] * is_json] if name == WEIR else [KCAT, "-P", *["-K", "\t"] * is_json]
    with server.topic(data.PARTITIONS) as topic:
        seconds = run([*command, "-b", server.address, "-t", topic], source)
        server.check_count(topic, data.PARTITIONS, count)
    return {"rate": count / seconds}


def produce(server: Server, size: int, name: str, is_json: bool) -> Iterator[Turn]:
    yield functools.partial(produce_lines, server, name, size, TURN_BYTES // size, is_json)


def consume(server: Server, size: int, name: str, is_json: bool) -> Iterator[Turn]:
    def turn() -> Figures:
        seconds = run([*command, "-b", server.address, "-t", topic, "-o", "beginning", "-c", count, "-q", *["-J"] * is_json], output=output)
        equal(output.read_bytes().count(b"\n"), count, "the printed records")
        return {"rate": count / seconds}

    command, output = [brokers.BINARY, "consume"] if name == WEIR else [KCAT, "-C"], server.directory / "output"
    # Both contenders have a topic on this broker at the same time.
    [topic] = server.create_topics(1, data.PARTITIONS)
    count = data.fill(server, topic, data.PARTITIONS, size, 256 << 10, TURN_BYTES)
    yield turn
    server.delete_topics([topic])


ROWS = [
    *(Row(f"Rust client, {action}, {codec.replace('none', 'uncompressed')}", "record", data.RECORDS, (100, 1024),
          functools.partial(library, name=WEIR, action=action, codec=codec), GATE, peer=LIBRDKAFKA,
          peer_load=functools.partial(library, name=LIBRDKAFKA, action=action, codec=codec), can_warm_up=False)
      for action in ("produce", "consume") for codec in ("none", "lz4", "zstd")),
    *(Row(f"weir {load.__name__}{' -J' * is_json}", "record", data.RECORDS, (100, 10_000), functools.partial(load, name=WEIR, is_json=is_json),
          NO_GATE if is_json and load is produce else GATE, peer=KCAT, peer_load=functools.partial(load, name=KCAT, is_json=is_json),
          can_warm_up=False) for load in (produce, consume) for is_json in (False, True)),
]
