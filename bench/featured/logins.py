"""Rows for new connections that authenticate."""

import functools
import hashlib
from collections.abc import Callable, Iterator

from featured.requests import ask
from featured.row import Row
from featured.server import SCRAM, Server
from paired import Figures, Turn
from weirtest import frames, logins
from weirtest.encrypted import SECRET, USER
from weirtest.kit import equal, wait_until

ITERATIONS, SALT = 4096, b"salt"


def connections(server: Server, count: int, connect: Callable[[], frames.Client]) -> Figures:
    """Opens so many connections, each of which gets one response, and then closes them."""
    def step() -> None:
        clients = [connect() for _ in range(count)]
        for client in clients:
            equal(client.topics([]), {}, "the response to Metadata")
            client.close()
    return server.repeat(step, count)


def sasl(server: Server, count: int, mechanism: str) -> Iterator[Turn]:
    def connect() -> frames.Client:
        client = logins.Connection(server.listeners.addresses["SASL"])
        equal(client.login(mechanism, USER, SECRET)["error"], 0, "the error code of the login")
        return client

    ask(server.client, "AlterUserScramCredentials", upsertions=[{
        "name": USER, "mechanism": 1, "iterations": ITERATIONS, "salt": SALT,
        "salted_password": hashlib.pbkdf2_hmac("sha256", SECRET.encode(), SALT, ITERATIONS)}])
    wait_until(lambda: server.client.ask("DescribeUserScramCredentials", users=None)["results"], "the user")
    yield functools.partial(connections, server, count, connect)


def handshakes(server: Server, count: int) -> Iterator[Turn]:
    yield functools.partial(connections, server, count, functools.partial(server.listeners.connect, "SSL", server.listeners.context()))


ROWS = [Row(name, "connection", "connections: {}", (1, 100), load) for name, load in (
    ("login with PLAIN", functools.partial(sasl, mechanism="PLAIN")),
    ("login with SCRAM", functools.partial(sasl, mechanism=SCRAM)),
    ("TLS handshake", handshakes))]
