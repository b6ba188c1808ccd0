"""Injects and removes the faults of processes, disks, the network and the store."""

import contextlib
import shutil
import subprocess
import time

from weirtest.cluster import JVM, WEIR
from weirtest.kit import check
from weirtest.node import Node
from weirtest.randomized.actions import FILLER
from weirtest.randomized.deployment import MIXED, Deployment
from weirtest.randomized.disk import Disk, set_blocked
from weirtest.randomized.schedule import CONTROLLERS, STARTING, STOPPING
from weirtest.randomized.views import View, current_view

# A broker that is cut off cannot hand over its partitions.
SHUTDOWN_GRACE_S = 10
DISK_ERRORS = ("log directory", "os error (5|20|28|30)\\b", "is read-only because", "cluster membership has failed",
               "unclean shutdown: the next startup", "cannot move a replica: the target has only")


class Faults:
    """A step returns whether it was applied: one that does not fit the cluster's state is skipped. Or it names the step that it fell back to."""

    def __init__(self, cluster: Deployment) -> None:
        self.cluster = cluster
        # Brokers whose second disk may be offline until they are restarted.
        self.degraded: set[int] = set()
        self.terminating: set[int] = set()

    def aim(self, name: str, arguments: tuple[object, ...]) -> tuple[object, ...]:
        """The arguments with which a step is applied."""
        return arguments

    def _is_up(self, node_id: int) -> bool:
        return self.cluster[node_id].running and node_id not in self.terminating

    def check_exits(self) -> None:
        """A broker may give up over a failed disk."""
        for node in self.cluster.nodes.values():
            if not node.running and not node.stopped:
                code = node.process.returncode
                check(node.id in self.degraded and (code == 1 or node.kind == JVM) or node.id in self.terminating,
                      f"crash: {node} exited with {code}:\n{node.tail(8)}")
                node.kill()

    def kill(self, node_id: int) -> bool:
        self.check_exits()
        was_running = self.cluster[node_id].running
        for disk in self.cluster.disks[node_id]:
            disk.relieve()
        self.cluster[node_id].kill()
        self.terminating.discard(node_id)
        if node_id in self.degraded:
            self.degraded.remove(node_id)
            self.cluster.disks[node_id][1].repair()
        return was_running

    def terminate(self, node_id: int) -> bool:
        if applies := self._is_up(node_id):
            self.terminating.add(node_id)
            self.cluster[node_id].resume()
            self.cluster[node_id].process.terminate()
        return applies

    def pause(self, node_id: int) -> bool:
        if applies := self._is_up(node_id) and not self.cluster[node_id].paused:
            self.cluster[node_id].pause()
        return applies

    def _relieve(self, node: Node) -> None:
        if node.paused:
            node.resume()
        for disk in self.cluster.disks[node.id]:
            disk.relieve()
        if node.id in self.terminating:
            with contextlib.suppress(subprocess.TimeoutExpired):
                node.process.wait(SHUTDOWN_GRACE_S)
            self.kill(node.id)

    def recover(self, node_id: int) -> bool:
        node = self.cluster[node_id]
        if node_id in self.degraded:
            self.terminate(node_id)
        self._relieve(node)
        if not node.running:
            self.kill(node_id)
            if node.kind == JVM:
                # LocalTieredStorage needs its directory at startup.
                set_blocked(self.cluster.store.dir, False)
            node.launch()
        return True

    def swap(self, node_id: int) -> bool:
        """A restart, which in a mixed cluster changes the implementation."""
        node = self.cluster[node_id]
        if applies := self.terminate(node_id):
            self._relieve(node)
            if self.cluster.kind == MIXED:
                node.kind = JVM if node.kind == WEIR else WEIR
            self.recover(node_id)
            current_view(self.cluster, lambda _: any(node_id in it.unfenced() for it in self.cluster.reachable()), 2 * self.cluster.session_s)
        return applies

    def _retire(self, node_id: int) -> bool:
        """Kills a broker. True once others lead all its partitions: Kafka promises nothing if the last complete replica loses data."""
        def is_expendable(view: View) -> bool:
            # Until it is fenced, a leader may still add it to an ISR.
            return all(it["leader"] != -1 and node_id in it["offline"] and node_id not in it["isr"] for key, it in view.items()
                       if node_id in it["replicas"] and not key.topic.startswith(FILLER))
        self.kill(node_id)
        return bool(current_view(self.cluster, is_expendable, self.cluster.session_s + 3))

    def wipe(self, node_id: int, disks: tuple[int, ...]) -> bool | str:
        if not self._retire(node_id):
            return "kill"
        for index in disks:
            shutil.rmtree(self.cluster.disks[node_id][index].log_dir)
        self.cluster.format_disks(self.cluster[node_id])
        return True

    def lose_power(self, node_id: int) -> bool | str:
        if not self._retire(node_id):
            return "kill"
        for disk in self.cluster.disks[node_id]:
            disk.lose_power()
        return True

    def crash(self, node_id: int, moment: str, seconds: float, loses_power: bool) -> bool:
        """Kills a broker while it is serving, or so many seconds into its shutdown or into a startup after kill -9."""
        node = self.cluster[node_id]
        if moment == STARTING:
            self.kill(node_id)
            node.launch()
        elif moment == STOPPING:
            self.terminate(node_id)
        time.sleep(seconds)
        self.kill(node_id)
        for disk in self.cluster.disks[node_id] if loses_power else ():
            disk.lose_power()
        return True

    def _degrade(self, node_id: int) -> Disk | None:
        if not self._is_up(node_id) or node_id in self.degraded:
            return None
        self.degraded.add(node_id)
        self.cluster.test.expect_errors(*DISK_ERRORS)
        return self.cluster.disks[node_id][1]

    def fill_disk(self, node_id: int) -> bool:
        if disk := self._degrade(node_id):
            disk.fill()
        return bool(disk)

    def restart_on_full_disks(self, node_id: int) -> bool:
        if applies := self._retire(node_id):
            self.cluster.test.expect_errors(*DISK_ERRORS)
            for disk in self.cluster.disks[node_id]:
                disk.fill()
            self.cluster[node_id].launch()
            self.cluster[node_id].wait_ready()
            self.degraded.add(node_id)
        return applies

    def fail_disk(self, node_id: int) -> bool:
        if disk := self._degrade(node_id):
            disk.fail()
        return bool(disk)

    def remove_directory(self, node_id: int) -> bool:
        if disk := self._degrade(node_id):
            set_blocked(disk.log_dir, True)
        return bool(disk)

    def slow_disk(self, node_id: int, index: int, stall_s: float) -> bool:
        if applies := self._is_up(node_id) and node_id not in self.degraded:
            self.cluster.disks[node_id][index].stall(stall_s)
        return applies

    def cut_one_way(self, *sides: tuple[int | str, ...]) -> bool:
        self.cluster.network.cut_one_way(*([*side, *(self.cluster.controllers if CONTROLLERS in side else ())] for side in sides))
        return True

    def slow_link(self, node_id: int, bytes_per_second: int) -> bool:
        self.cluster.network.slow_down(node_id, bytes_per_second)
        return True

    def silence_link(self, node_id: int) -> bool:
        self.cluster.network.silence(node_id)
        return True

    def heal_network(self) -> bool:
        self.cluster.network.heal()
        return True

    def _restore_controllers(self) -> None:
        for node in self.cluster.controllers.values():
            if node.stopped:
                node.launch()
            elif node.paused:
                node.resume()

    def kill_controller(self) -> bool:
        """A sole controller is restarted at once."""
        self._restore_controllers()
        self.cluster.controller().kill()
        if len(self.cluster.controllers) == 1:
            self._restore_controllers()
        return True

    def pause_controller(self) -> bool:
        """A sole controller resumes when all sessions have expired."""
        self._restore_controllers()
        self.cluster.controller().pause()
        if len(self.cluster.controllers) == 1:
            time.sleep(self.cluster.session_s + 1)
            self._restore_controllers()
        return True

    def stop_store(self) -> bool:
        """Skipped while a JVM broker may be starting."""
        if applies := all(it.kind == WEIR or not it.running or not it.paused and it.unfenced() for it in self.cluster.brokers.values()):
            self.cluster.test.expect_errors("remote storage")
            set_blocked(self.cluster.store.dir, True)
        return applies

    def end_transient(self) -> None:
        """Leaves only what the cluster must work around: stopped brokers and failed directories."""
        self.heal_network()
        self._restore_controllers()
        set_blocked(self.cluster.store.dir, False)
        for node in self.cluster.brokers.values():
            self._relieve(node)

    def end_all(self) -> None:
        for node_id in self.cluster.brokers:
            self.recover(node_id)
