"""The faults of combined nodes. Those of one round all hit the same node, because the operator's requests need a quorum."""

import contextlib
import os
import signal
import time

from weirtest.randomized.faults import Faults

OF_ONE_NODE = ("kill", "terminate", "pause", "recover", "swap", "wipe", "lose_power", "crash", "fill_disk", "fail_disk", "remove_directory",
               "slow_disk")


class CombinedFaults(Faults):
    victim: int | None = None

    def aim(self, name: str, arguments: tuple[object, ...]) -> tuple[object, ...]:
        if name in OF_ONE_NODE:
            self.victim = self.victim or arguments[0]
            return (self.victim, *arguments[1:])
        return arguments

    def wipe(self, node_id: int, disks: tuple[int, ...]) -> bool | str:
        """A voter must not lose its metadata log."""
        return super().wipe(node_id, (1,))

    def cut_one_way(self, *sides: tuple[int | str, ...]) -> bool:
        """Both ways: a voter of Kafka 3.9 that can only send keeps the others from having a leader."""
        self.victim = self.victim or next(it for side in sides for it in side if it in self.cluster.brokers)
        self.cluster.isolate(self.victim)
        return True

    def kill_controller(self) -> bool:
        """weir restarts it, so it must not be paused."""
        node = self.cluster.controller()
        return not node.paused and _send(node.children(), signal.SIGKILL)

    def pause_controller(self) -> bool:
        children = self.cluster.controller().children()
        _send(children, signal.SIGSTOP)
        time.sleep(self.cluster.session_s + 1)
        return _send(children, signal.SIGCONT)

    def end_all(self) -> None:
        super().end_all()
        self.victim = None


def _send(pids: list[int], number: signal.Signals) -> bool:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
    return bool(pids)
