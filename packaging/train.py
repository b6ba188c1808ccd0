#!/usr/bin/env python3
"""Runs the load from which `build.sh --pgo` takes its profile: producers, tailing groups, commits and backlog fetches.

Most requests come from Kafka's Java clients, and the others from the binary's own commands. Only the broker writes a profile. Most requests
are small, because the compiler favours the code that runs most often, and the loops over large batches are fast without a profile."""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TIMEOUT_S = 300
RECORDS_PER_SECOND, RECORDS_PER_WRITE = 10_000, 20
# The options of `weir bench produce`, each with its records per second of the tailing load.
BURSTS = {
    "--record-size 100 --producers 4 --acks 1": 20_000,
    "--record-size 1024 --producers 4": 5000,
    "--record-size 1024 --batch-size 524288": 5000,
    "--record-size 1024 --compression-type lz4": 1000,
    "--record-size 1024 --compression-type zstd": 1000,
}


@contextlib.contextmanager
def started(command: list[str], profile: str = os.devnull, stdin: int = subprocess.DEVNULL) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a command beside the block, and fails unless it then exits with 0."""
    with subprocess.Popen(command, stdin=stdin, stdout=subprocess.DEVNULL, env={**os.environ, "LLVM_PROFILE_FILE": profile}) as process:
        try:
            yield process
            if process.wait(TIMEOUT_S):
                sys.exit(f"{' '.join(command)} exited with {process.returncode}")
        finally:
            process.kill()


def run(command: list[str]) -> None:
    with started(command):
        pass


def wait_for_listener(server: subprocess.Popen[bytes], port: int) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while server.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.05)
    sys.exit("the broker did not start")


def tail(weir: str, address: str, seconds: float) -> None:
    """An idempotent producer writes at a fixed rate, and two groups read every record."""
    writes = max(1, int(seconds * RECORDS_PER_SECOND / RECORDS_PER_WRITE))
    common = ["-b", address, "-t", "tail"]
    run([weir, "topic", "-b", address, "--create", "--topic", "tail", "--partitions", "16"])
    with contextlib.ExitStack() as stack:
        for group in ("a", "b"):
            stack.enter_context(started([weir, "consume", *common, "-G", group, "--from-beginning", "-c", str(writes * RECORDS_PER_WRITE),
                                         "-X", "auto.commit.interval.ms=100"]))
        with started([weir, "produce", *common, "--batch-size", "16KiB"], stdin=subprocess.PIPE) as producer:
            assert producer.stdin
            for _ in range(writes):
                producer.stdin.write((b"x" * 1024 + b"\n") * RECORDS_PER_WRITE)
                producer.stdin.flush()
                time.sleep(RECORDS_PER_WRITE / RECORDS_PER_SECOND)
            producer.stdin.close()


def tail_with_java(weir: str, address: str, seconds: float, directory: str) -> None:
    """Kafka's own producer writes to three topics with default settings, and two groups of two members follow each."""
    topics, groups, members, class_path = 3, 2, 2, Path(directory, "class-path")
    run(["mvn", "--quiet", "--batch-mode", "--file", str(ROOT / "examples/java"), "dependency:build-classpath", f"-Dmdep.outputFile={class_path}"])
    for number in range(topics):
        run([weir, "topic", "-b", address, "--create", "--topic", f"t{number}", "--partitions", str(6 * 2**number)])
    command = ["java", "-cp", class_path.read_text(), ROOT / "bench/clients/EndToEnd.java", address, topics, groups, members, RECORDS_PER_SECOND // 2]
    with started(list(map(str, command)), stdin=subprocess.PIPE) as clients:
        clients.communicate(f"{seconds}\n".encode(), TIMEOUT_S + seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("weir", help="the instrumented binary")
    parser.add_argument("profile", help="the raw profile that the broker writes")
    parser.add_argument("--seconds", type=float, default=20, help="of the first tailing load; the other loads scale with it")
    options = parser.parse_args()
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    weir, address = options.weir, f"127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as directory:
        properties = Path(directory, "server.properties")
        properties.write_text(f"node.id=1\nlisteners=PLAINTEXT://{address}\nlog.dirs={directory}/data\nlog.segment.bytes={32 << 20}\n"
                              "group.initial.rebalance.delay.ms=0\nhttp.listener=\nlogging.level=warn\n")
        with started([weir, "server", str(properties)], options.profile) as server:
            wait_for_listener(server, port)
            tail(weir, address, options.seconds)
            if shutil.which("mvn"):
                tail_with_java(weir, address, 4 * options.seconds, directory)
            else:
                print("Maven is missing, so the training load has no Java clients, and the broker will be slower for them", file=sys.stderr)
            for flags, rate in BURSTS.items():
                run([weir, "bench", "produce", "-b", address, "--num-records", str(max(100, int(rate * options.seconds))), *flags.split()])
            run([weir, "bench", "fetch", "-b", address])
            server.terminate()


if __name__ == "__main__":
    main()
