"""The least work that three replicas of each batch need, in a process of its own: one copy from memory and two from that file, over loopback."""

import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

AT_ONCE = 4
WINDOW_BYTES = 256 << 10


def measure(scratch: Path, count: int, size: int) -> float:
    """Returns the seconds that `count` batches of `size` bytes take. Their files are deleted afterwards."""
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        return float(subprocess.check_output([sys.executable, __file__, directory, str(count), str(size)], start_new_session=True))


def transfer(send: Callable[[socket.socket], object], target: Path, size: int) -> None:
    window = memoryview(bytearray(WINDOW_BYTES))
    with (socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool,
          socket.create_connection(listener.getsockname()) as sender, listener.accept()[0] as receiver, target.open("wb", buffering=0) as file):
        sent = pool.submit(send, sender)
        sent.add_done_callback(lambda _: sender.shutdown(socket.SHUT_WR))
        while count := receiver.recv_into(window, 0, socket.MSG_WAITALL):
            size -= file.write(window[:count])
        sent.result()
    if size:
        raise OSError(f"{target} lacks {size} bytes")


def replicate(batch: bytes, first: Path) -> None:
    transfer(lambda sender: sender.sendall(batch), first, len(batch))
    with first.open("rb") as source:
        for follower in (".2", ".3"):
            source.seek(0)
            transfer(lambda sender: sender.sendfile(source), first.with_suffix(follower), len(batch))


def main(directory: Path, count: int, size: int) -> None:
    batch, began = b"x" * size, time.monotonic()
    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(lambda number: replicate(batch, directory / str(number)), range(count)))
    print(time.monotonic() - began)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
