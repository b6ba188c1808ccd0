"""Three brokers and three controllers under kill -9, SIGSTOP, a wiped disk and network partitions, in a seeded order."""

import contextlib
import random

import pytest

from weirtest import frames, history, wire
from weirtest.cluster import JVM, WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.load import MIN_ISR, Load, read_log

pytestmark = pytest.mark.jvm

# A leader that is cut off has time to try to shrink its ISR.
PROPERTIES = {**MIN_ISR, "replica.lag.time.max.ms": 3000, "replica.socket.timeout.ms": 5000}
# Brokers need time to find a new controller.
CONTROLLER_PROPERTIES = {**MIN_ISR, "broker.session.timeout.ms": 6000}
# On a busy machine, a JVM broker's heartbeats are late by more than that, and it is fenced again and again.
JVM_SESSION = {"broker.session.timeout.ms": 15_000}


class Faults:
    """Each public method injects one fault and removes it. Broker n is the preferred leader of partition n - 1 of the topic `probe`."""

    def __init__(self, cluster, chance):
        self.cluster, self.chance, self.load = cluster, chance, Load(cluster)
        self.probe = cluster.create_topic(cluster.spread(3), MIN_ISR, "probe")
        self.acknowledged, self.refused, self.count = {}, 0, 0

    def _leader(self):
        node_id = self.chance.randint(1, 3)

        def leads():
            self.cluster.elect()
            return self.cluster.wait_leader(self.probe, node_id - 1).id == node_id
        wait_until(leads, f"broker {node_id} leads again")
        return self.cluster[node_id]

    def _others(self, node):
        return [node_id for node_id in self.cluster.brokers if node_id != node.id]

    def _send(self, node, index):
        """Sends a record with acks=all. Returns a function that waits for the response and tells whether it was a success."""
        self.count += 1
        value, client = b"probe %d" % self.count, node.wire()
        client.send("Produce", transactional_id=None, acks=-1, timeout_ms=2000,
                    topics=[{"name": self.probe, "partitions": [{"index": index, "records": wire.batch([value])}]}])

        def succeeded():
            with contextlib.closing(client), contextlib.suppress(frames.Unanswered):
                response = client.receive("Produce")["topics"][0]["partitions"][0]
                if response["error"] == 0:
                    self.acknowledged[value] = (index, response["base_offset"])
            return value in self.acknowledged
        return succeeded

    def _expect_refusal(self, node, succeeded):
        check(not succeeded(), f"{node} acknowledged a record with acks=all although it was deposed or cut off")
        self.refused += 1

    def _depose(self, node):
        """Waits until another broker acknowledges records for the partition that `node` led."""
        index = node.id - 1
        wait_until(lambda: self._send(self.cluster.wait_leader(self.probe, index, self._others(node)), index)(), "a record on the new leader")

    def kill_leader(self):
        node = self._leader()
        node.kill()
        self._depose(node)
        self.load.wait_for_progress(f"without {node}")
        node.start()

    def restart_leader_at_once(self):
        node = self._leader()
        node.kill()
        node.start()

    def kill_all_brokers(self):
        for node in self.cluster.brokers.values():
            node.kill()
        self.cluster.start()

    def wipe_disk(self):
        node = self._leader()
        node.wipe()
        node.start()

    def freeze_leader(self):
        node = self._leader()
        node.pause()
        self._depose(node)
        # The request waits in the socket, so the broker reads it while it still believes that it leads.
        pending = self._send(node, node.id - 1)
        node.resume()
        self._expect_refusal(node, pending)

    def isolate_leader(self):
        node = self._leader()
        self.cluster.isolate(node.id)
        early = self._send(node, node.id - 1)
        self._depose(node)
        self._expect_refusal(node, early)
        self._expect_refusal(node, self._send(node, node.id - 1))
        pending = self._send(node, node.id - 1)
        self.cluster.network.heal()
        self._expect_refusal(node, pending)

    def cut_leader_from_controllers(self):
        node = self._leader()
        self.cluster.network.cut([node.id], self.cluster.controllers)
        self._depose(node)
        self._expect_refusal(node, self._send(node, node.id - 1))
        self.cluster.network.heal()

    def cut_leader_from_followers(self):
        node = self._leader()
        self.cluster.network.cut([node.id], self._others(node))
        # Followers leave the ISR only if the leader has a record that they lack.
        self._expect_refusal(node, self._send(node, node.id - 1))
        self.cluster.wait_partition(self.probe, node.id - 1, lambda it: it["isr"] == [node.id] or it["leader"] != node.id, "a shrunk ISR")
        self._expect_refusal(node, self._send(node, node.id - 1))
        self.cluster.network.heal()

    def _without_controller(self, remove, restore):
        """The next controller must fence a killed leader and register it again."""
        node, controller = self._leader(), self.cluster.controller()
        remove(controller)
        node.kill()
        self._depose(node)
        node.start()
        restore(controller)

    def kill_controller(self):
        self._without_controller(lambda it: it.kill(), lambda it: it.start())

    def freeze_controller(self):
        self._without_controller(lambda it: it.pause(), lambda it: it.resume())

    def wipe_controller(self):
        """A standby loses its disk and copies the metadata log again. The quorum then depends on it."""
        active = self.cluster.controller()
        standby = self.chance.choice([it for it in self.cluster.controllers.values() if it is not active])
        standby.wipe()
        wanted = wait_until(self.cluster.quorum, "the quorum")["high_watermark"] + 2
        standby.start()
        wait_until(lambda: any(it["replica_id"] == standby.id and it["log_end_offset"] > wanted
                               for it in (self.cluster.quorum() or {}).get("current_voters", [])),
                   f"{standby} has the metadata log")
        self.kill_controller()

    def isolate_controller(self):
        controller = self.cluster.controller()
        self.cluster.isolate(controller.id)
        wait_until(lambda: self.cluster.controller() is not controller, "another active controller")
        self.load.wait_for_progress(f"without {controller}")
        self.cluster.network.heal()


SHORT = [Faults.kill_controller, Faults.freeze_leader, Faults.wipe_disk, Faults.isolate_leader]
ALL = [*SHORT, Faults.kill_leader, Faults.restart_leader_at_once, Faults.kill_all_brokers, Faults.cut_leader_from_controllers,
       Faults.cut_leader_from_followers, Faults.freeze_controller, Faults.isolate_controller, Faults.wipe_controller]


@pytest.mark.parametrize("kinds, rounds", [
    pytest.param([WEIR] * 3, 3, id="weir", marks=pytest.mark.seconds(60)),
    pytest.param([WEIR, JVM, WEIR], 1, id="weir_beside_kafka", marks=[pytest.mark.full, pytest.mark.seconds(200)]),
    pytest.param([JVM] * 3, 1, id="kafka_as_the_reference", marks=[pytest.mark.full, pytest.mark.seconds(200)]),
])
def test_chaos(test, kinds, rounds):
    chance = random.Random(test.seed)
    plan = ALL * rounds if test.full else SHORT
    session = JVM_SESSION if JVM in kinds else {}
    with Cluster(test, kinds, controllers=3, properties=PROPERTIES | session, controller_properties=CONTROLLER_PROPERTIES | session,
                 proxies=True, witness=True) as cluster:
        faults = Faults(cluster, chance)
        for fault in chance.sample(plan, len(plan)):
            print(f"seed {test.seed}: {fault.__name__}", flush=True)
            fault(faults)
            cluster.wait_in_sync()
            faults.load.wait_for_progress(f"after {fault.__name__}")
            cluster.witness.wait_answered(age_s=1)
        test.prove(faults.load.verify())
        equal(history.check_acknowledged(faults.acknowledged, read_log(cluster, faults.probe, 3)), [], "violations among the probes")
        test.prove(f"seed {test.seed}: {len(plan)} faults; {faults.refused} records sent to deposed or cut-off leaders were not acknowledged")
        if WEIR in kinds:
            test.prove(cluster.peaks())
