"""A standalone server in the place of a cluster. It has two disks, and is its own controller."""

import contextlib
from pathlib import Path
from typing import Any

from weirtest import frames, tiered
from weirtest.cluster import WEIR
from weirtest.node import Node
from weirtest.randomized.deployment import Deployment
from weirtest.randomized.faults import Faults


class Standalone(Deployment):
    def _tiering(self) -> dict[str, object]:
        return tiered.QUICK | self.store.properties() | {"remote.log.manager.task.interval.ms": 1000}

    def _add_voters(self, *_: object) -> None:
        self.voters, self._quorum = {}, {}

    def _add_disks(self, images: Path) -> None:
        node = self.add_broker(WEIR, {"process.roles": "broker,controller", "controller.listener.names": None})
        super()._add_disks(images)
        # The server formats its own directories.
        for directory in node.log_dirs:
            (directory / "meta.properties").unlink()

    def reachable(self) -> list[Node]:
        return [self[1]] if self[1].running else []

    def controller(self) -> Node:
        return self[1]

    def admin(self, api: str, **fields: Any) -> Any:
        with contextlib.closing(frames.Client(self[1].bootstrap)) as client:
            return client.call(api, **fields)


class StandaloneFaults(Faults):
    def crash(self, node_id: int, moment: str, seconds: float, loses_power: bool) -> bool:
        """The server is restarted at once, because the operator's requests need it."""
        super().crash(node_id, moment, seconds, loses_power)
        self.recover(node_id)
        self.cluster[node_id].wait_ready()
        return True
