"""One process of a cluster: an Apache Kafka controller, or a broker that is weir or Apache Kafka on the same directory and properties."""

import contextlib
import os
import shutil
import signal
from pathlib import Path

from weirtest import brokers, frames, jvm, measure, server_log
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir

WEIR, JVM = "weir", "jvm"


class Node(Weir):
    """Has the methods of a standalone server: wire, metric, health, said, segments, kill, tail and so on.

    `bootstrap` is a plaintext address and `addresses` has all of them by listener name. Changes to `properties` apply at the next launch."""

    def __init__(self, cluster, node_id, kind, listeners, heap):
        self.cluster, self.id, self.kind, self.heap = cluster, node_id, kind, heap
        self.dir = cluster.directory / f"node-{node_id}"
        self.dir.mkdir(parents=True, exist_ok=True)
        self.data, self.file = self.dir / "data", self.dir / "server.properties"
        self.ports = {name: brokers.free_port() for name in listeners}
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in self.ports.items()}
        self.bootstrap = self.addresses[listeners[-1]]
        self.http = f"127.0.0.1:{brokers.free_port()}"
        self.properties, self.prefix, self.process, self.paused, self.stopped = {}, [], None, False, False
        self.binary, self.flags = brokers.BINARY, []
        self.java_options = None  # replaces the options that make a JVM start quickly
        self.peaks, self.sampling = [], contextlib.ExitStack()

    def __repr__(self):
        return f"node {self.id} ({self.kind})"

    @property
    def log(self):
        return self.dir / f"{self.kind}.log"

    @property
    def log_dirs(self):
        return [Path(it) for it in str(self.properties["log.dirs"]).split(",")]

    @property
    def controller_address(self):
        """A plaintext listener of its controller."""
        return self.addresses.get("ADMIN") or self.addresses["CONTROLLER"]

    @property
    def running(self):
        return self.process is not None and self.process.poll() is None

    def partition(self, topic, index=0):
        candidates = [it / f"{topic}-{index}" for it in self.log_dirs]
        return next((it for it in candidates if it.exists()), candidates[0])

    def write_properties(self):
        self.file.write_text("".join(f"{key}={value}\n" for key, value in self.properties.items() if value is not None))

    def format(self):
        """Formats the log directories that are not formatted."""
        for directory in self.log_dirs:
            if not (directory / "meta.properties").exists():
                jvm.write_meta_properties(directory, self.id)

    def launch(self):
        """Starts the process and waits for nothing."""
        check(not self.running, f"{self} is running")
        self.write_properties()
        if self.kind == WEIR:
            self.command = [*self.prefix, self.binary, "server", self.file, *self.flags]
        else:
            self.command = [*self.prefix, *jvm.command(self.cluster.version, self.heap, self.java_options), "kafka.Kafka", self.file]
        self.log_before, self.paused = self.log.stat().st_size if self.log.exists() else 0, False
        self.sampling.close()
        super().launch()
        # Only now, or the witness would blame a running broker for the connections of the killed process.
        self.stopped = False
        if self.kind == WEIR:
            self.peaks.append(self.sampling.enter_context(measure.Peak(self.pid)))

    def wait_ready(self, timeout=2 * WAIT):
        """Waits until the broker serves clients, and every reachable broker lists it as unfenced. A controller is not waited for."""
        def is_listed():
            self.lives()
            return self.id in self.cluster.controllers or all(self.id in node.unfenced() for node in [self, *self.cluster.reachable()])
        wait_until(is_listed, lambda: f"{self} is unfenced; its log ends:\n{self.tail()}", timeout, 0.1)

    def start_fails(self, timeout=WAIT):
        """Launches a broker that must refuse to start. Returns what it logged."""
        self.launch()
        wait_until(lambda: not self.running, lambda: f"{self} exits; its log ends:\n{self.tail()}", timeout)
        self.stopped = True
        check(self.process.returncode != 0, f"{self} refused to start with exit code 0")
        return self.log.read_bytes()[self.log_before:].decode(errors="replace")

    def metadata(self, topics=None):
        """This broker's Metadata response about the named topics or all, or None if it does not respond."""
        with contextlib.closing(frames.Client(self.bootstrap, 10)) as client, contextlib.suppress(frames.Unanswered):
            asked = None if topics is None else [{"id": bytes(16), "name": name} for name in topics]
            return client.call("Metadata", topics=asked, create=False, authorized=False)
        return None

    def unfenced(self):
        """The ids of the brokers that this one lists. While all are fenced, weir lists itself, but names no controller."""
        response = self.metadata([])
        return {broker["id"] for broker in response["brokers"]} if response and response["controller"] != -1 else set()

    def stop(self, timeout=WAIT):
        """A controlled shutdown, which must succeed."""
        self.lives()
        self.resume()
        self.stopped = True
        code = super().stop(timeout)
        equal(code, 0 if self.kind == WEIR else 128 + signal.SIGTERM, f"the exit code of {self}, whose log ends:\n{self.tail()}\n")
        return code

    def kill(self):
        """kill -9. Also call this for a process that was expected to exit by itself."""
        self.stopped = True
        if self.process:
            children = self.children()
            super().kill()
            jvm.wait_gone(children)

    def children(self):
        return jvm.children(self.pid) if self.kind == WEIR and self.properties.get("kafka.libs") else []

    def pause(self):
        self.paused = True
        self.process.send_signal(signal.SIGSTOP)
        # Its threads run on until one of them has received the signal.
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)
        self.paused = False

    def swap(self, kind=None):
        """Stops the broker if it is running, and starts the other implementation, or `kind`."""
        if self.running:
            self.stop()
        self.kind = kind or (JVM if self.kind == WEIR else WEIR)
        self.start()

    def wipe(self):
        """Kills the broker and replaces its log directories with newly formatted ones."""
        self.kill()
        for directory in self.log_dirs:
            shutil.rmtree(directory)
        self.format()

    def peak_bytes(self):
        """The highest RssAnon of all runs as weir."""
        return max((it.peak for it in self.peaks), default=0)

    def problems(self, expected_errors):
        """An unexpected exit, and weir's panics and unexpected ERROR lines."""
        log = self.dir / f"{WEIR}.log"
        found = server_log.problems(log.read_text(errors="replace"), expected_errors)[:10] if log.exists() else []
        if self.process and not self.running and not self.stopped:
            found.append(f"exited with {self.process.returncode}:\n{self.tail(10)}")
        return [f"{self}: {line}" for line in found]
