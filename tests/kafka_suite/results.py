"""Selections of tests, and the directory that has the latest result and the logs of each test."""

import dataclasses
import json
import re
import shutil
from pathlib import Path

from kafka_suite import releases

# The method under which a failure of the class itself is recorded.
WHOLE_CLASS = "class"


@dataclasses.dataclass(frozen=True)
class Selection:
    release: str
    class_name: str
    methods: str = ".*"

    @staticmethod
    def parse(text: str) -> Selection:
        """Reads `[RELEASE:]CLASS[#METHOD_PATTERN]`. The class needs its package only if its name is ambiguous."""
        qualified, _, methods = text.partition("#")
        release, _, name = qualified.rpartition(":")
        release = release or releases.LATEST
        if release not in releases.SHIMS:
            raise releases.UsageError(f"unknown release {release}: use one of {', '.join(releases.SHIMS)}")
        classes = releases.integration_classes(release)
        found = [name] if name in classes else [it for it in classes if it.endswith(f".{name}")]
        if len(found) != 1:
            raise releases.UsageError(f"{name} must name one integration class of Kafka {release}, but it names {', '.join(found) or 'none'}")
        return Selection(release, found[0], methods or ".*")

    def only(self, methods: set[str]) -> Selection:
        return self if WHOLE_CLASS in methods else dataclasses.replace(self, methods="|".join(map(re.escape, sorted(methods))))

    def without(self, methods: set[str]) -> Selection:
        return dataclasses.replace(self, methods=f"(?!(?:{'|'.join(map(re.escape, sorted(methods)))})$)(?:{self.methods})")


@dataclasses.dataclass
class Result:
    release: str
    # CLASS#METHOD, with #NUMBER for each variant of a parameterized test.
    name: str
    failures: list[str]
    skipped: bool = False
    seconds: float = 0
    brokers: int = 0
    asked_weir: bool = False
    other_wording: bool = False

    @property
    def method(self) -> str:
        return self.name.split("#")[1]


class Store:
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def logs(self, result: Result) -> Path:
        return self.directory / result.release / result.name.replace("#", "/", 1)

    def save(self, result: Result) -> None:
        self.logs(result).mkdir(parents=True, exist_ok=True)
        (self.logs(result) / "result.json").write_text(json.dumps(dataclasses.asdict(result)))

    def load(self, selection: Selection) -> list[Result]:
        files = sorted((self.directory / selection.release / selection.class_name).glob("*/result.json"))
        results = [Result(**json.loads(file.read_text())) for file in files]
        return [result for result in results if result.method == WHOLE_CLASS or re.fullmatch(selection.methods, result.method)]

    def forget(self, selection: Selection) -> None:
        for result in self.load(selection):
            shutil.rmtree(self.logs(result))
