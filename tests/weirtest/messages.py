"""Any request, with the tables that `frames` needs derived from the message definitions in Kafka's client jar. Fields have Kafka's names in snake case."""

import functools
import json
import re
import struct
import zipfile
from typing import Any

from weirtest import brokers, frames
from weirtest.wire import Wire

Message = dict[str, Any]
PRIMITIVES = {"bool": "bool", "int8": "i8", "int16": "i16", "uint16": "u16", "int32": "i32", "int64": "i64", "float64": "f64",
              "string": "str", "bytes": "bytes", "records": "bytes", "uuid": "uuid"}
EMPTY = {"string": "", "bytes": b"", "records": b"", "uuid": bytes(16)}


@functools.cache
def definition(name: str) -> Message:
    with zipfile.ZipFile(brokers.INTEROP / "kafka-4.4.0/libs/kafka-clients-4.4.0.jar") as jar:
        return dict(json.loads(re.sub(r"(?m)^\s*//.*", "", jar.read(f"common/message/{name}.json").decode())))


def _has(versions: str, version: int) -> bool:
    bounds = versions.replace("none", "999").replace("+", "-999").split("-")
    return int(bounds[0]) <= version <= int(bounds[-1])


def _default(field: Message) -> Any:
    text = str(field.get("default", "0")).lower()
    if text == "null":
        return None
    if field["type"] in EMPTY or field["type"] not in PRIMITIVES:
        return EMPTY.get(field["type"], [] if field["type"].startswith("[]") else {})
    return text == "true" if field["type"] == "bool" else int(text, 0)


def _table(name: str, version: int) -> tuple[Any, ...]:
    """Leaves out tagged fields."""
    common = {it["name"]: it["fields"] for it in definition(name).get("commonStructs", [])}

    def kind(field: Message) -> Any:
        element = field["type"].removeprefix("[]")
        inner = PRIMITIVES.get(element) or structure(field.get("fields") or common[element])
        if element != field["type"]:
            return [inner]
        return {"nullable": inner} if element not in PRIMITIVES and _has(field.get("nullableVersions", "none"), version) else inner

    def structure(fields: list[Message]) -> tuple[Any, ...]:
        return tuple((re.sub(r"(?<=[a-z])(?=[A-Z])", "_", it["name"]).lower(), kind(it), _default(it))
                     for it in fields if "tag" not in it and _has(it["versions"], version))
    return structure(definition(name)["fields"])


@functools.cache
def kafka(api: str, version: int | None = None) -> str:
    """Adds a version of an API to `frames.APIS`, by default the newest, and returns its name there."""
    request = definition(f"{api}Request")
    version = int(request["validVersions"].split("-")[-1]) if version is None else version
    frames.APIS[name := f"Kafka's {api} v{version}"] = (
        request["apiKey"], version, _has(request["flexibleVersions"], version), _table(f"{api}Request", version), _table(f"{api}Response", version))
    return name


class Connection(Wire):
    """Uses the newest version of each API."""

    def ask(self, api: str, /, **fields: Any) -> Message:
        self.begin(api, **fields)
        return self.finish()

    def begin(self, api: str, /, **fields: Any) -> None:
        self.expected = api
        key, version, _, request, _ = frames.APIS[kafka(api)]
        frame = struct.pack(">hhih4sb", key, version, 0, 4, b"test", 0) + frames.encode(fields, request, True)
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def finish(self) -> Message:
        reader = frames.Reader(self._read(struct.unpack(">i", self._read(4))[0]))
        reader.take(4 if self.expected == "ApiVersions" else 5)
        response: Message = reader.value(frames.APIS[kafka(self.expected)][4], True)
        assert reader.at == len(reader.data), f"bytes after the {self.expected} response"
        return response
