"""Requests whose responses are checked for error codes."""

import struct
from collections.abc import Callable, Iterator
from typing import Any

from weirtest import frames, messages
from weirtest.kit import check
from weirtest.messages import Connection, Message


def _error_codes(value: object) -> Iterator[int]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from [inner] if name.endswith("error_code") else _error_codes(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _error_codes(inner)


def without_errors(api: str, response: Message) -> Message:
    codes = set(_error_codes(response)) - {0}
    check(not codes, api, "failed with the error codes", codes)
    return response


def ask(client: Connection, api: str, /, version: int | None = None, **fields: Any) -> Message:
    return without_errors(api, client.call(messages.kafka(api, version), **fields))


class Repeated:
    """A request that is encoded once. A response is decoded and verified only if it differs from the last, so the broker sets the pace."""

    def __init__(self, client: Connection, api: str, verify: Callable[[Message], object], /, **fields: Any) -> None:
        self.client, self.api, self.verify, self.verified = client, api, verify, b""
        request = frames.request(messages.kafka(api), 0, **fields)
        self.frame = struct.pack(">i", len(request)) + request

    def __call__(self) -> None:
        self.client.socket.sendall(self.frame)
        response = self.client._read(int.from_bytes(self.client._read(4)))
        if response != self.verified:
            # The header has a correlation id and no tagged fields.
            self.verify(without_errors(self.api, frames.Reader(response[5:]).value(frames.APIS[messages.kafka(self.api)][4], True)))
            self.verified = response
