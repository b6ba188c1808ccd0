"""The routine events of a day."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

from ordinary.clients import Clients
from ordinary.plan import Event
from ordinary.site import Site
from weirtest.cluster import TIMEOUT_MS, errors_in
from weirtest.kit import equal
from weirtest.messages import kafka

BROKER_RESOURCE = 4


class Operator:
    def __init__(self, site: Site, clients: Clients) -> None:
        self.site, self.cluster, self.clients = site, site.cluster, clients

    def perform(self, event: Event) -> None:
        getattr(self, event.name)(*event.arguments)

    def snapshot(self, node_id: int, seconds: int, meanwhile: Event | None = None) -> None:
        disk = self.site.disks[node_id]
        # Otherwise the write-back of dirty pages would lengthen the pause.
        disk.sync()
        with ThreadPoolExecutor() as beside, disk.frozen():
            time.sleep(seconds / 2)
            request = meanwhile and beside.submit(self.perform, meanwhile)
            time.sleep(seconds / 2)
        if request:
            request.result()

    def pause(self, node_id: int, frozen_s: int, stopped_s: int) -> None:
        """The disk is frozen for `frozen_s`, and the process is stopped for the first `stopped_s` of them."""
        disk, node = self.site.disks[node_id], self.cluster[node_id]
        disk.sync()
        with disk.frozen():
            # `Node.pause` would wait for the threads that are blocked on the disk.
            node.process.send_signal(signal.SIGSTOP)
            try:
                time.sleep(stopped_s)
                self.site.measure_sockets(node)
            finally:
                node.resume()
            time.sleep(frozen_s - stopped_s)
            self.site.measure_sockets(node)

    def redeployment(self) -> None:
        self.clients.stop()
        self.clients.start()

    def restart(self, *node_ids: int) -> None:
        for node_id in node_ids:
            self.site.limits.collect(self.cluster[node_id])
            self.cluster[node_id].stop()
            self.cluster[node_id].start()
            self.cluster.wait_in_sync()
        self.cluster.elect()

    def rolling_restart(self) -> None:
        self.restart(*self.cluster.brokers)

    def election(self) -> None:
        """The next replica of every partition becomes its leader."""
        self._assign({topic: [[*others, leader] for leader, *others in assignment] for topic, assignment in self.site.assignments.items()})
        self.cluster.elect()

    def reassignment(self, topic: str, bytes_per_s: int) -> None:
        """Every replica of the topic starts to move to the next broker."""
        sides, brokers = ("leader", "follower"), self.cluster.brokers
        for node_id in brokers:
            self.cluster.alter(node_id, {f"{it}.replication.throttled.rate": bytes_per_s for it in sides}, BROKER_RESOURCE)
        self.cluster.alter(topic, {f"{it}.replication.throttled.replicas": "*" for it in sides})
        self._assign({topic: [[it % len(brokers) + 1 for it in replicas] for replicas in self.site.assignments[topic]]})

    def _assign(self, assignments: dict[str, list[list[int]]]) -> None:
        topics = [{"name": topic, "partitions": [{"partition_index": index, "replicas": it} for index, it in enumerate(assignment)]}
                  for topic, assignment in assignments.items()]
        equal(errors_in(self.cluster.admin(kafka("AlterPartitionReassignments", 0), timeout_ms=TIMEOUT_MS, topics=topics)), [], "the errors")
        self.site.assignments |= assignments
