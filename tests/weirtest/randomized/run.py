"""Runs one schedule against a new cluster."""

import collections
import contextlib
import subprocess
import time
import traceback
from dataclasses import dataclass, field

from weirtest import history, jvm
from weirtest.kit import WAIT, Test
from weirtest.randomized import backup, disk, power
from weirtest.randomized.actions import Actions
from weirtest.randomized.audit import Audit, Check
from weirtest.randomized.clients import Clients
from weirtest.randomized.combined import CombinedFaults
from weirtest.randomized.deployment import COMBINED, STANDALONE, Deployment
from weirtest.randomized.exhaustion import Exhaustion
from weirtest.randomized.faults import Faults
from weirtest.randomized.late_requests import LateRequests
from weirtest.randomized.liveness import Liveness
from weirtest.randomized.programs import Programs, with_strandings
from weirtest.randomized.schedule import Layout, Step, generate
from weirtest.randomized.standalone import Standalone, StandaloneFaults


@dataclass(frozen=True)
class Case:
    """`only`: the numbers of the steps to run. `limit_s`: the time that a cluster has to recover."""

    seed: int
    brokers: str
    version: str
    rounds: int
    only: tuple[int, ...] | None = None
    limit_s: int = WAIT
    has_members: bool = True
    has_all_features: bool = False
    loses_power: bool = False
    has_programs: bool = False

    def schedule(self) -> tuple[Layout, list[Step]]:
        if self.loses_power or self.brokers == STANDALONE:
            return power.generate(self.seed, self.rounds, self.brokers == STANDALONE)
        return generate(self.seed, self.rounds, self.has_all_features)

    def steps(self) -> list[Step]:
        steps = self.schedule()[1]
        return [it for it in (with_strandings(steps, self.seed) if self.has_programs else steps) if self.only is None or it.number in self.only]

    def __str__(self) -> str:
        steps = self.steps()
        command = f"tests/randomized.sh --seed {self.seed} --brokers {self.brokers} --version {self.version} --rounds {self.rounds}"
        command += "" if self.has_members else " --no-members"
        command += " --all-features" if self.has_all_features else ""
        command += " --power" if self.loses_power else ""
        command += " --programs" if self.has_programs else ""
        return "\n".join([f"{command} --steps {','.join(str(it.number) for it in steps)}", *map(str, steps)])


@dataclass
class Outcome:
    """`applied`: the steps up to the failure, without those that were skipped. `seconds`: under load."""

    failure: str = ""
    applied: list[int] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=collections.Counter)
    seconds: float = 0
    recovery_s: float = 0


def run(test: Test, case: Case) -> Outcome:
    """Needs a process of its own, whose end stops the clients and releases the disks."""
    disk.use_private_mounts()
    outcome, layout, deploy = Outcome(), case.schedule()[0], Standalone if case.brokers == STANDALONE else Deployment
    late = LateRequests(case.seed) if case.has_programs else None
    try:
        with jvm.metadata_home(test.scratch) as images, deploy(test, case.brokers, case.version, layout, images, late) as cluster:
            Operator(cluster, case, outcome).run()
    except AssertionError as error:
        outcome.failure = str(error) or traceback.format_exc()
    outcome.counts.update({"late requests": late.count} if late else {})
    return outcome


class Operator:
    def __init__(self, cluster: Deployment, case: Case, outcome: Outcome) -> None:
        self.cluster, self.case, self.outcome, self.clients = cluster, case, outcome, Clients(cluster, case.seed, case.has_members)
        self.faults = {COMBINED: CombinedFaults, STANDALONE: StandaloneFaults}.get(cluster.kind, Faults)(cluster)
        self.actions = Actions(cluster, self.clients)
        self.exhaustion = Exhaustion(self.faults, self.actions)
        self.programs = Programs(self.clients, case.seed, self._eventually) if case.has_programs else None

    def run(self) -> None:
        began, recorded = time.monotonic(), self.clients.history
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self._save_disks)
            try:
                liveness = Liveness(self.clients)
                self._eventually(lambda: liveness.partitions() + liveness.groups())
                for step in self.case.steps():
                    self._apply(step)
                on_failure.pop_all()
            finally:
                self.outcome.seconds = round(time.monotonic() - began, 1)
                self.outcome.counts.update(self.programs.counts() if self.programs else {})
                self.outcome.counts.update({
                    "records": sum(it.offset is not None for it in list(recorded.writes.values())), "polls": len(recorded.polls),
                    "transactions": sum(it.acknowledged for it in recorded.transactions), "commits": len(self.clients.committer.commits),
                    "share acknowledgements": sum(len(it.confirmed) for it in self.clients.share_groups),
                    "streams rebalances": sum(it.rebalances for it in self.clients.streams_groups),
                    "late EndTxn": sum(it.late_ends for it in self.clients.transactor.ids),
                    "remote segments": sum(key.endswith(".log") for key in self.cluster.store.objects())})

    def _save_disks(self) -> None:
        """As far as they can be read. The mounts end with this process."""
        for it in (it for disks in self.cluster.disks.values() for it in disks):
            it.relieve()
            subprocess.run(["cp", "-a", it.log_dir, it.path.with_suffix(".saved")], stderr=subprocess.DEVNULL, check=False)

    def _apply(self, step: Step) -> None:
        time.sleep(step.delay_s)
        print(time.strftime("%T", time.gmtime()), step, flush=True)
        self.outcome.applied.append(step.number)
        self.faults.check_exits()
        method = next(getattr(it, step.name) for it in (self, self.faults, self.actions, self.exhaustion, self.programs) if hasattr(it, step.name))
        if result := method(*self.faults.aim(step.name, step.arguments)):
            self.outcome.counts[step.name if result is True else result] += 1
        else:
            self.outcome.applied.pop()
        self.exhaustion.is_healthy = step.name == "settle"

    def _eventually(self, violations: Check, since_s: float | None = None, when: str = "without faults") -> None:
        deadline = (since_s or time.monotonic()) + self.case.limit_s
        while True:
            self.faults.check_exits()
            self.clients.check_alive()
            if not (found := violations()) or time.monotonic() > deadline:
                return history.expect_none(list(dict.fromkeys(found)), f"after {self.case.limit_s} s {when}")
            time.sleep(0.4)

    def back_up(self, count: int) -> bool:
        backup.back_up(self.clients, count)
        return True

    def settle(self) -> bool:
        self._work_around_faults()
        if self.programs:
            self.programs.keep_up()
        self._recover()
        with self.clients.suspended():
            Audit(self.clients).run(self._eventually)
        if self.programs:
            self.programs.expect_progress()
            self.programs.audit()
        return True

    def _work_around_faults(self) -> None:
        self.faults.end_transient()
        liveness = Liveness(self.clients)
        # A broker may be unable to inherit a full budget of groups (docs/guide/size-memory.md).
        self._eventually(lambda: liveness.partitions() + ([] if self.actions.filler_groups else liveness.coordinators()),
                         when="before brokers and disks are restored")

    def _recover(self) -> None:
        self.actions.revert()
        self.faults.end_all()
        began, barrier = time.monotonic(), self.cluster.write_barrier()
        self._eventually(lambda: [f"stale metadata: {it}" for it in self.cluster.brokers.values() if not self.cluster.has_passed(it, barrier)], began)
        self._eventually(self.actions.delete_filler_groups, began)
        self.clients.use_features()
        liveness = Liveness(self.clients)
        self._eventually(lambda: liveness.replicas() + liveness.partitions() + liveness.groups() + liveness.transactions(), began)
        self.actions.confirm_retention()
        self.outcome.recovery_s = max(self.outcome.recovery_s, round(time.monotonic() - began, 1))
