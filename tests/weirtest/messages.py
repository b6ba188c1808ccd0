"""Any flexible request, encoded from the message definitions in Kafka's client jar. Fields have Kafka's names in snake case."""

import functools
import json
import re
import struct
import zipfile
from typing import Any

from weirtest import brokers, frames
from weirtest.wire import Wire

Message = dict[str, Any]
NUMBERS = {"bool": ">?", "int8": ">b", "int16": ">h", "uint16": ">H", "int32": ">i", "int64": ">q"}
EMPTY = {"string": "", "bytes": b"", "records": b"", "uuid": bytes(16)}


@functools.cache
def definition(name: str) -> Message:
    with zipfile.ZipFile(brokers.INTEROP / "kafka-4.4.0/libs/kafka-clients-4.4.0.jar") as jar:
        return dict(json.loads(re.sub(r"(?m)^\s*//.*", "", jar.read(f"common/message/{name}.json").decode())))


def _has(versions: str, version: int) -> bool:
    bounds = versions.replace("+", "-999").split("-")
    return int(bounds[0]) <= version <= int(bounds[-1])


@functools.cache
def _fields(name: str, version: int) -> list[Message]:
    """Without tagged fields."""
    common = {it["name"]: it["fields"] for it in definition(name).get("commonStructs", [])}

    def resolve(fields: list[Message]) -> list[Message]:
        return [{**it, "name": re.sub(r"(?<=[a-z])(?=[A-Z])", "_", it["name"]).lower(),
                 "fields": resolve(it.get("fields") or common.get(it["type"].lstrip("[]"), []))}
                for it in fields if "tag" not in it and _has(it["versions"], version)]
    return resolve(definition(name)["fields"])


def _default(field: Message) -> Any:
    text = str(field.get("default", "0")).lower()
    if text == "null":
        return None
    return text == "true" if field["type"] == "bool" else int(text, 0) if field["type"] in NUMBERS else EMPTY.get(field["type"], [])


def _encode(value: Any, kind: str, field: Message) -> bytes:
    if kind in NUMBERS:
        return struct.pack(NUMBERS[kind], value)
    if kind == "uuid":
        return bytes(value)
    if kind in EMPTY:
        return bytes(frames.encode(value, "bytes", True))
    if kind.startswith("[]"):
        return bytes(frames._length(None if value is None else len(value), True, True)) + b"".join(_encode(it, kind[2:], field) for it in value or [])
    if value is None:
        return b"\xff"
    assert set(value) <= {it["name"] for it in field["fields"]}, f"unknown field of {kind} in {list(value)}"
    present = b"\1" if kind == field["type"] and "nullableVersions" in field else b""
    return present + b"".join(_encode(value[it["name"]] if it["name"] in value else _default(it), it["type"], it) for it in field["fields"]) + b"\0"


def _decode(reader: frames.Reader, kind: str, field: Message) -> Any:
    if kind in NUMBERS:
        return reader.int(NUMBERS[kind])
    if kind == "uuid":
        return bytes(reader.take(16))
    if kind in EMPTY or kind.startswith("[]"):
        if (length := reader.uvarint() - 1) < 0:
            return None
        if kind in EMPTY:
            return bytes(reader.take(length)).decode() if kind == "string" else bytes(reader.take(length))
        return [_decode(reader, kind[2:], field) for _ in range(length)]
    if kind == field["type"] and "nullableVersions" in field and reader.int(">b") < 0:
        return None
    value = {it["name"]: _decode(reader, it["type"], it) for it in field["fields"]}
    reader.tags()
    return value


class Connection(Wire):
    """Uses the newest version of each API."""

    def ask(self, api: str, /, **fields: Any) -> Message:
        self.begin(api, **fields)
        return self.finish()

    def begin(self, api: str, /, **fields: Any) -> None:
        request = definition(f"{api}Request")
        version = int(request["validVersions"].split("-")[-1])
        self.expected = api, version
        body = _encode(fields, api, {"type": api, "fields": _fields(f"{api}Request", version)})
        frame = struct.pack(">hhih4sb", request["apiKey"], version, 0, 4, b"test", 0) + body
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def finish(self) -> Message:
        (api, version), reader = self.expected, frames.Reader(self._read(struct.unpack(">i", self._read(4))[0]))
        reader.take(4 if api == "ApiVersions" else 5)
        response: Message = _decode(reader, api, {"type": api, "fields": _fields(f"{api}Response", version)})
        assert reader.at == len(reader.data), f"bytes after the {api} response"
        return response
