"""Kafka's Java clients (admin, producer, consumer, share consumer, Streams) in one JVM, driven call by call."""

import json
import socket
import subprocess
from typing import Any

from weirtest import brokers
from weirtest.kit import WAIT, Test, check

VERSION = "4.4.0"
SOURCE = brokers.ROOT / "tests/groups/java/Clients.java"


class ClientHost:
    """The JVM. It compiles its source at startup, and ends with the test."""

    def __init__(self, test: Test) -> None:
        self.log = test.scratch / "clients.log"
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *brokers.java_command(VERSION, "768m"), SOURCE],
                                            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
        self.port = 0

    def wait_ready(self) -> None:
        line = self.process.stdout.readline()
        check(line.strip(), f"the clients' JVM did not start:\n{self.log.read_text()[-3000:]}")
        self.port = int(line)


class Clients:
    """The clients of one thread."""

    def __init__(self, host: ClientHost, bootstrap: str) -> None:
        self.stream = socket.create_connection(("127.0.0.1", host.port), 2 * WAIT).makefile("rw")
        self.bootstrap, self.opened = bootstrap, 0

    def open(self, kind: str, config: dict[str, Any] | None = None, **fields: Any) -> "Client":
        self.opened += 1
        client = Client(self, str(self.opened))
        client(kind, config={"bootstrap.servers": self.bootstrap, **(config or {})}, **fields)
        return client


class Client:
    """Calling it runs an operation of Clients.java."""

    def __init__(self, clients: Clients, name: str) -> None:
        self.stream, self.name = clients.stream, name

    def __call__(self, op: str, **fields: Any) -> Any:
        print(json.dumps({"op": op, "name": self.name, **fields}), file=self.stream, flush=True)
        response = json.loads(self.stream.readline())
        check("error" not in response, f"{op}: {response.get('error', '')[:3000]}")
        return response["result"]
