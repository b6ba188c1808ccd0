"""The property table, and the ways in which a config reaches a server."""

from dataclasses import dataclass

from weirtest import brokers
from weirtest.kit import equal

TOPIC, BROKER, GROUP = 2, 4, 32
INVALID_CONFIG, INVALID_REQUEST = 40, 42
FILE, REQUEST, STORED, REFERENCE = WAYS = ("file", "request", "stored", "reference")
DIRECTORY_PROVIDER = "org.apache.kafka.common.config.provider.DirectoryConfigProvider"
PROVIDER = {"config.providers": "dir", "config.providers.dir.class": DIRECTORY_PROVIDER}


@dataclass
class Row:
    kind: str
    default: str
    needs_restart: bool
    is_served: bool
    # For a topic config, the broker property of its default.
    synonym: str


def table(scope):
    """The configs that are dynamic in Kafka 4.4.0. crates/metadata/tests compares the table with Kafka's jars."""
    rows = {}
    for line in (brokers.ROOT / f"crates/metadata/src/properties/table/{scope}.txt").read_text().splitlines():
        if not line.startswith("#"):
            name, kind, default, _, marks, handling, synonyms, *_ = line.split(" | ")
            if not {"ro", "3.9"} & set(marks.split()):
                rows[name] = Row(kind, default, "restart" in marks.split(), handling == "served", synonyms.split()[0])
    return rows


def alter(client, kind, name, configs):
    """None deletes a config. Returns the error code and the message."""
    entries = [{"name": key, "op": int(value is None), "value": None if value is None else str(value)} for key, value in configs.items()]
    result = client.call("IncrementalAlterConfigs", resources=[{"type": kind, "name": str(name), "configs": entries}], validate=False)
    return result["resources"][0]["error"], result["resources"][0]["message"]


def accept(client, kind, name, configs):
    error, message = alter(client, kind, name, configs)
    equal(error, 0, f"the error of setting {list(configs)}: {message}")


def describe(client, kind, name):
    [resource] = client.call("DescribeConfigs", resources=[{"type": kind, "name": str(name), "keys": None}], synonyms=True)["resources"]
    return {it["name"]: it for it in resource["configs"]}


def references(directory, configs):
    """Writes each value to a file, and returns the references to the files."""
    directory.mkdir(exist_ok=True)
    for name, value in configs.items():
        (directory / name).write_text(str(value))
    return {name: f"${{dir:{directory}:{name}}}" for name in configs}


def start_with(test, start, way, configs):
    """A server that got the broker configs `configs` in this way. `start` takes further properties and returns a server."""
    server = start({FILE: configs, REFERENCE: PROVIDER}.get(way, {}))
    if way != FILE:
        sent = PROVIDER | references(test.scratch / test.name("values"), configs) if way == REFERENCE else configs
        accept(server.wire(), BROKER, 1, sent)
    if way == STORED:
        restart(server)
    return server


def restart(server):
    server.stop()
    server.start()
