"""A day's light clients. Each has one partition and one request at a time, and the timeouts of the Java producer."""

import contextlib
import json
import os
import random
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace

from ordinary import plan
from ordinary.program import DEPLOYED, STOPPING, elapsed_us, report, run
from weirtest import frames

REQUEST_TIMEOUT_S, DELIVERY_TIMEOUT_S, BACKOFF_S, CONNECTS_PER_S = 30, 120, 1, 400
# Kafka's retriable errors of these requests.
RETRIABLE = {3, 5, 6, 7, 9, 15, 19, 20, 56, 74, 75}


class Connections:
    """One client's connections, by address."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self.tls = tls
        self.open: dict[str, frames.Client] = {}

    def to(self, address: str) -> frames.Client:
        client = self.open.setdefault(address, frames.Client(address, REQUEST_TIMEOUT_S))
        if not client.socket:
            plain = socket.create_connection(client.address, REQUEST_TIMEOUT_S)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.socket = self.tls.wrap_socket(plain, server_hostname=client.address[0]) if self.tls else plain
        return client


class Leaders:
    """The metadata that all light clients share."""

    def __init__(self, bootstrap: str, tls: ssl.SSLContext | None) -> None:
        self.brokers, self.connections, self.lock, self.refreshed = bootstrap.split(","), Connections(tls), threading.Lock(), 0.0
        self.addresses: dict[tuple[str, int], str] = {}
        self.refresh()

    def refresh(self) -> None:
        with self.lock:
            if time.monotonic() - self.refreshed < BACKOFF_S / 2:
                return
            self.brokers.append(self.brokers.pop(0))
            with contextlib.suppress(OSError, frames.Unanswered):
                response = self.connections.to(self.brokers[0]).call("Metadata", topics=None, create=False, authorized=False)
                listed = {it["id"]: f"{it['host']}:{it['port']}" for it in response["brokers"]}
                self.addresses |= {(topic["name"], it["index"]): listed[it["leader"]]
                                   for topic in response["topics"] for it in topic["partitions"] if it["leader"] in listed}
            self.refreshed = time.monotonic()


def work(leaders: Leaders, fleet: plan.Fleet, batch: bytes, number: int) -> None:
    topic, _ = key = fleet.topic.name, number % fleet.topic.partitions
    connections = Connections(leaders.connections.tls)

    def succeeds(call: str, request: Callable[[frames.Client], int]) -> bool:
        deadline, failure = time.monotonic() + DELIVERY_TIMEOUT_S, "timeout"
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError, frames.Unanswered):
                if not (code := request(connections.to(leaders.addresses.get(key, leaders.brokers[0])))):
                    return True
                if code not in RETRIABLE:
                    failure = str(code)
                    break
            time.sleep(BACKOFF_S * random.uniform(0.5, 1.5))
            leaders.refresh()
        report("failed", topic, call, failure)
        return False

    def produce(client: frames.Client) -> int:
        if fleet.acks:
            return int(client.produce({key: batch}, fleet.acks)[key][0])
        topics = [{"name": topic, "partitions": [{"index": key[1], "records": batch}]}]
        client.send("Produce", transactional_id=None, acks=0, timeout_ms=1000 * REQUEST_TIMEOUT_S, topics=topics)
        return 0

    def is_served() -> bool:
        return succeeds("poll", lambda it: it.call("FindCoordinator", group=topic)["error"])

    time.sleep(number / CONNECTS_PER_S)
    if is_served():
        report("connected", topic, number)
    DEPLOYED.wait()
    phase_s = time.monotonic() + fleet.period_s * fleet.spread * (number + 0.5) / fleet.clients
    while not STOPPING.wait((phase_s - time.monotonic()) % fleet.period_s):
        began = time.monotonic()
        if fleet.role == "produce":
            if succeeds("produce", produce):
                report("produced", topic, elapsed_us(began))
        elif succeeds("poll", lambda it: it.fetched(*key, 0, fleet.size_bytes)["error"]):
            report("fetched", topic, elapsed_us(began))
    if not fleet.acks:
        # This response follows all batches.
        is_served()


def main() -> None:
    task = json.loads(sys.argv[1], object_hook=lambda it: SimpleNamespace(**it))
    leaders = Leaders(task.bootstrap, ssl.create_default_context(cafile=task.authority) if task.authority else None)
    batches = [frames.batch([os.urandom(it.size_bytes)], time.time_ns() // 1_000_000) for it in task.fleets]
    run(partial(work, leaders, fleet, batch, number) for fleet, batch in zip(task.fleets, batches) for number in range(fleet.clients))


if __name__ == "__main__":
    main()
