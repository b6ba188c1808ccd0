"""Loopback proxies between the nodes of a cluster, which hold back traffic as a network partition does."""

import contextlib
import os
import socket
import threading
from pathlib import Path

from brokers import free_port


class Network:
    """Bytes between nodes that are cut off from each other are delayed until `heal`, as TCP would retransmit them. Clients are not affected."""

    def __init__(self, nodes):
        """`nodes`: {node id: Node}, which may be filled later."""
        self.nodes, self.blocked, self.changed = nodes, set(), threading.Condition()

    def proxy(self, node_id, port):
        """The port of a new proxy in front of a node's port."""
        listener = socket.create_server(("127.0.0.1", free_port()))
        threading.Thread(target=self._accept, args=(listener, node_id, port), daemon=True).start()
        return listener.getsockname()[1]

    def cut(self, these, those):
        """Blocks the traffic between two sets of node ids."""
        with self.changed:
            self.blocked |= {frozenset((a, b)) for a in these for b in those if a != b}

    def heal(self):
        with self.changed:
            self.blocked = set()
            self.changed.notify_all()

    def _accept(self, listener, node_id, port):
        while True:
            threading.Thread(target=self._serve, args=(*listener.accept(), node_id, port), daemon=True).start()

    def _serve(self, caller, address, node_id, port):
        with contextlib.suppress(OSError), caller:
            link = frozenset((self._owner(address[1], caller.getsockname()[1]), node_id))
            self._wait_until_open(link)
            with socket.create_connection(("127.0.0.1", port)) as callee:
                back = threading.Thread(target=self._forward, args=(callee, caller, link), daemon=True)
                back.start()
                self._forward(caller, callee, link)
                back.join()

    def _forward(self, source, sink, link):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                self._wait_until_open(link)
                sink.sendall(data)
        self._wait_until_open(link)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def _wait_until_open(self, link):
        with self.changed:
            self.changed.wait_for(lambda: link not in self.blocked)

    def _owner(self, local_port, remote_port):
        """The id of the node whose process holds this end of a connection, or None."""
        # The kernel's table is not a snapshot: it can omit a socket while others are closed.
        for _ in range(3):
            rows = (line.split() for name in ("tcp", "tcp6") if (table := Path("/proc/net", name)).exists()
                    for line in table.read_text().splitlines())
            names = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{local_port:04X}") and row[2].endswith(f":{remote_port:04X}")}
            if names:
                return next((node.id for node in list(self.nodes.values()) if node.running and not names.isdisjoint(_open_files(node.pid))), None)
        return None


def _open_files(pid):
    with contextlib.suppress(OSError):
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                yield os.readlink(f"/proc/{pid}/fd/{descriptor}")
