"""Moves of replicas between a broker's log directories."""

import contextlib
from pathlib import Path
from typing import Any

from weirtest import frames
from weirtest.kit import equal, wait_until

THROTTLE = "replica.alter.log.dirs.io.max.bytes.per.second"

frames.APIS.update({
    "AlterReplicaLogDirs": (34, 1, False, (("dirs", [(("path", "str"), ("topics", [(("name", "str"), ("partitions", ["i32"]))]))]),),
                            (("throttle_ms", "i32"), ("topics", frames.TOPICS(("index", "i32"), ("error", "i16"))))),
    "DescribeLogDirs": (35, 1, False, (("topics", [(("name", "str"), ("partitions", ["i32"]))]),),
                        (("throttle_ms", "i32"), ("dirs", [(("error", "i16"), ("path", "str"), ("topics", frames.TOPICS(
                            ("index", "i32"), ("size", "i64"), ("lag", "i64"), ("future", "bool"))))]))),
})


def alter(broker: Any, path: Path, topic: str, index: int = 0, timeout_s: int = 120) -> int:
    """Returns the error code."""
    with contextlib.closing(frames.Client(broker.bootstrap, timeout_s)) as client:
        response = client.call("AlterReplicaLogDirs", dirs=[{"path": str(path), "topics": [{"name": topic, "partitions": [index]}]}])
    return int(response["topics"][0]["partitions"][0]["error"])


def alter_all(broker: Any, targets: dict[tuple[str, int], Path]) -> None:
    """Starts all moves with one request, as Kafka's admin client does."""
    dirs = [{"path": str(path), "topics": [{"name": topic, "partitions": [index]} for (topic, index), it in targets.items() if it == path]}
            for path in sorted(set(targets.values()))]
    with contextlib.closing(frames.Client(broker.bootstrap, 120)) as client:
        topics = client.call("AlterReplicaLogDirs", dirs=dirs)["topics"]
    errors = {(topic["name"], it["index"]): it["error"] for topic in topics for it in topic["partitions"]}
    equal(errors, dict.fromkeys(targets, 0), "the errors of AlterReplicaLogDirs")


def places(broker: Any, future: bool = False) -> dict[tuple[str, int], Path]:
    """The directory of each replica, or of each future replica."""
    with contextlib.closing(frames.Client(broker.bootstrap)) as client:
        return {(topic["name"], it["index"]): Path(directory["path"]) for directory in client.call("DescribeLogDirs", topics=None)["dirs"]
                for topic in directory["topics"] for it in topic["partitions"] if it["future"] == future}


def other_places(broker: Any, directories: list[Path]) -> dict[tuple[str, int], Path]:
    """For each replica, the one of two directories that does not hold it."""
    return {key: directories[1 - directories.index(path)] for key, path in places(broker).items()}


def move_all(broker: Any, directories: list[Path]) -> int:
    """Moves each replica to the other of two directories, and waits for that. Returns their number."""
    targets = other_places(broker, directories)
    for key, path in targets.items():
        equal(alter(broker, path, *key), 0, f"the error of moving {key}")
    wait_until(lambda: targets.items() <= places(broker).items(), lambda: f"the moves of {places(broker, future=True)}:\n{broker.tail(8)}")
    return len(targets)
