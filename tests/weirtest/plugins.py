"""The RemoteStorageManager plug-ins of tests/tier/plugin, as stores. Their properties are the same for weir and for Kafka."""

import secrets
from pathlib import Path

from weirtest import brokers, jvm, stores
from weirtest.kit import check

HOME = stores.HOME / "plugin"


def _properties(name: str, version: str, **settings: object) -> dict[str, object]:
    check(HOME.exists(), f"{HOME} is missing: run tests/tier/setup.sh")
    return {"remote.log.storage.manager.class.name": f"weirtest.{name}", "remote.log.storage.manager.class.path": f"{HOME}/classes:{HOME}/*",
            "kafka.libs": jvm.libs(version), **{f"rsm.config.{key}": value for key, value in settings.items()}}


class Faulty(stores.Directory):
    def __init__(self, directory: Path, version: str = "3.9.2") -> None:
        super().__init__(directory)
        self.version, self.secret, self.faults = version, secrets.token_hex(8), directory.with_suffix(".faults")
        self.set_fault("")

    def set_fault(self, fault: str) -> None:
        """One of FaultyStorage.java, or "" for none."""
        new = self.faults.with_suffix(".new")
        new.write_text(fault)
        new.replace(self.faults)

    def properties(self) -> dict[str, object]:
        return _properties("FaultyStorage", self.version, root=self.dir, faults=self.faults, password=self.secret)

    def base_offsets(self, topic: str) -> list[int]:
        return sorted(int(path.name.split("_")[0]) for path in self.dir.glob(f"*/{topic}-0/*"))


def on_hdfs(hdfs: stores.Hdfs) -> dict[str, object]:
    return _properties("HdfsStorage", "3.9.2", root=f"hdfs://127.0.0.1:{hdfs.port}/{stores.PREFIX}")


def on_hadoops_jdk() -> list[str]:
    """The `prefix` of a weir whose plug-in uses Hadoop's client."""
    return ["env", f"JAVA_HOME={Path(brokers.java_17()).parents[1]}"]
