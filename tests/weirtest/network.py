"""Loopback proxies between the nodes of a cluster, which hold back traffic as a network partition does."""

import contextlib
import os
import socket
import struct
import threading
import time
from pathlib import Path

from weirtest.brokers import free_port

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, INET_DIAG_SKMEMINFO, ANY = 4, 20, 1, 7, 0xFFFFFFFF


class Network:
    """Bytes between nodes that are cut off from each other are delayed until `heal`, as TCP would retransmit them. Clients are not affected."""

    def __init__(self, nodes):
        """`nodes`: {node id: Node}, which may be filled later."""
        self.nodes, self.blocked, self.changed = nodes, set(), threading.Condition()
        self.rates, self.silences = {}, []
        # It is called with each piece that a node sends.
        self.on_data = lambda data: None

    def proxy(self, node_id, port):
        """The port of a new proxy in front of a node's port."""
        listener = socket.create_server(("127.0.0.1", free_port()))
        threading.Thread(target=self._accept, args=(listener, node_id, port), daemon=True).start()
        return listener.getsockname()[1]

    def cut(self, these, those):
        """Blocks the traffic between two sets of node ids."""
        with self.changed:
            self.cut_one_way(these, those)
            self.cut_one_way(those, these)

    def cut_one_way(self, senders, receivers):
        """Blocks the senders' requests and responses. What the receivers send still arrives."""
        with self.changed:
            self.blocked |= {(a, b) for a in senders for b in receivers if a != b}

    def slow_down(self, node_id, bytes_per_second):
        """Limits each connection of a node until `heal`."""
        self.rates[node_id] = bytes_per_second

    def silence(self, node_id):
        """The node's present connections never deliver or close again, as when a firewall has forgotten them. New ones work."""
        self.silences.append(node_id)

    def is_cut(self, a, b):
        """Whether either direction is blocked."""
        return (a, b) in self.blocked or (b, a) in self.blocked

    def heal(self):
        with self.changed:
            self.blocked, self.rates = set(), {}
            self.changed.notify_all()

    def _accept(self, listener, node_id, port):
        while True:
            threading.Thread(target=self._serve, args=(*listener.accept(), node_id, port), daemon=True).start()

    def _serve(self, caller, address, node_id, port):
        with contextlib.suppress(OSError), caller:
            link = (self._owner(address[1], caller.getsockname()[1]), node_id)
            self._wait_until_open(link)
            with socket.create_connection(("127.0.0.1", port)) as callee:
                back = threading.Thread(target=self._forward, args=(callee, caller, link[::-1]), daemon=True)
                back.start()
                self._forward(caller, callee, link)
                back.join()

    def _forward(self, source, sink, link):
        earlier = len(self.silences)
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(4096 if self.rates else 1 << 18):
                self.on_data(data)
                self._wait_until_open(link)
                if rate := self.rates.get(link[0]) or self.rates.get(link[1]):
                    time.sleep(len(data) / rate)
                if set(link).isdisjoint(self.silences[earlier:]):
                    sink.sendall(data)
        if not set(link).isdisjoint(self.silences[earlier:]):
            return
        self._wait_until_open(link)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def _wait_until_open(self, link):
        with self.changed:
            self.changed.wait_for(lambda: link not in self.blocked)

    def _owner(self, local_port, remote_port):
        """The id of the node whose process, or a child of it, holds this end of a connection, or None."""
        name = f"socket:[{_inode(local_port, remote_port)}]"
        running = [node for node in list(self.nodes.values()) if node.running]
        return next((node.id for node in running for pid in (node.pid, *node.children()) if name in _open_files_if_alive(pid)), None)


def receive_buffers(node, remote_port):
    """The kernel's receive buffer sizes of a node's connections to a port."""
    own, sizes = set(_open_files_if_alive(node.pid)), []
    for row in map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:]):
        if f"socket:[{row[9]}]" in own and int(row[2][-4:], 16) == remote_port:
            response, at = _describe(int(row[1][-4:], 16), remote_port, 1 << (INET_DIAG_SKMEMINFO - 1)), 88
            while (attribute := struct.unpack_from("=HH", response, at))[1] != INET_DIAG_SKMEMINFO:
                at += (attribute[0] + 3) & ~3
            sizes.append(struct.unpack_from("=I", response, at + 8)[0])
    return sizes


def _inode(local_port, remote_port):
    """Reading /proc/net/tcp instead is slow enough to delay heartbeats."""
    return struct.unpack_from("=I", _describe(local_port, remote_port), 84)[0]


def _describe(local_port, remote_port, extensions=0):
    """What sock_diag(7) reports about a loopback TCP socket."""
    loopback = socket.inet_aton("127.0.0.1").ljust(16, b"\0")
    request = (struct.pack("=BBBxI", socket.AF_INET, socket.IPPROTO_TCP, extensions, ANY) + struct.pack(">HH", local_port, remote_port)
               + loopback * 2 + struct.pack("=III", 0, ANY, ANY))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHHII", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0) + request)
        response = kernel.recv(4096)
    if struct.unpack_from("=H", response, 4)[0] != SOCK_DIAG_BY_FAMILY:
        raise OSError("the connection is gone")
    return response


def open_files(pid):
    """The targets of a process's descriptors, without those that it closes meanwhile."""
    for descriptor in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):
            yield os.readlink(f"/proc/{pid}/fd/{descriptor}")


def _open_files_if_alive(pid):
    with contextlib.suppress(OSError):
        yield from open_files(pid)
