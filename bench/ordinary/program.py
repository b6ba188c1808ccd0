"""What the two client programs in Python share: their threads and their output."""

import os
import select
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable

DEPLOYED, STOPPING, FLUSH_S = threading.Event(), threading.Event(), 0.5


def report(name: str, *arguments: object) -> None:
    sys.stdout.buffer.write(" ".join(map(str, (name, time.time_ns() // 1_000_000, *arguments, "\n"))).encode())


def elapsed_us(began: float) -> int:
    return int(1e6 * (time.monotonic() - began))


def run(clients: Iterable[Callable[[], None]]) -> None:
    """Runs each client in a thread until the input closes. An exception ends the program."""
    def fail(failure: threading.ExceptHookArgs) -> None:
        traceback.print_exception(failure.exc_value)
        os._exit(1)
    threading.excepthook = fail
    for client in clients:
        threading.Thread(target=client).start()
    for event in DEPLOYED, STOPPING:
        while not select.select([sys.stdin], [], [], FLUSH_S)[0]:
            sys.stdout.flush()
        sys.stdin.readline()
        event.set()
