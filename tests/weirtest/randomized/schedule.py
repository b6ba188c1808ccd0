"""Derives a cluster's layout and a list of steps from a seed, and shortens a list that fails. Every sublist is a valid schedule."""

import itertools
import random
from collections.abc import Callable
from dataclasses import dataclass

BROKERS = (1, 2, 3)
PLAIN, COMPACTED, TIERED, TRIMMED, RECREATED = TOPICS = ("plain", "compacted", "tiered", "trimmed", "recreated")
OFFSETS, TRANSACTIONS = INTERNAL = ("__consumer_offsets", "__transaction_state")
CONTROLLERS = "controllers"
SERVING, STOPPING, STARTING = "serving", "stopping", "starting"
# Longer than the brokers' 30 s timeouts.
LONG_OUTAGE_S = 36
FIRST_LINK, FIRST_MOVE, FIRST_EXHAUSTION, REMEDIES = 700, 800, 900, ("retention", "records", "topic")

Call = tuple[object, ...]


@dataclass(frozen=True)
class Layout:
    controllers: int
    replicas: dict[str, int]
    # Whether Kafka 4 controllers start at the feature levels of 3.9.
    old_features: bool


@dataclass(frozen=True)
class Step:
    """`name` is a method of Faults, Actions or Exhaustion, or `settle`, which ends a round."""

    number: int
    delay_s: float
    name: str
    arguments: tuple[object, ...]

    def __str__(self) -> str:
        return f"{self.number:3} +{self.delay_s:.1f}s {self.name}({', '.join(map(str, self.arguments))})"


def generate(seed: int, rounds: int, has_all_features: bool = False) -> tuple[Layout, list[Step]]:
    """More rounds extend the same schedule. `has_all_features` gives the current feature levels, and starts a move before the first fault."""
    # Moves have their own generator, so that the other steps of a seed do not depend on them.
    chance, moves = random.Random(seed), random.Random(f"moves {seed}")
    replicas = {topic: chance.choice((2, 3)) for topic in (*TOPICS, *INTERNAL)} | {TRIMMED: 2}
    layout, steps = Layout(chance.choice((1, 1, 1, 3)), replicas, chance.random() < 0.3 and not has_all_features), []
    for _ in range(rounds):
        for name, *arguments in _round(chance):
            steps.append(Step(len(steps), chance.choice((0, 0.2, 1, 2, 5)), name, tuple(arguments)))
            if moves.random() < 0.2:
                steps.append(Step(len(steps), 0, "move_replicas", (moves.choice(BROKERS), moves.choice((*TOPICS, *INTERNAL)), moves.randrange(2))))
        steps.append(Step(len(steps), chance.choice((1, 3, 6, LONG_OUTAGE_S)), "settle", ()))
    steps = _with_links(steps, random.Random(f"links {seed}"))
    if has_all_features:
        steps.insert(0, Step(FIRST_MOVE, 0, "swap_directories", (moves.choice(BROKERS),)))
    return layout, _with_exhaustion(steps, random.Random(f"exhaustion {seed}"))


def _with_links(steps: list[Step], chance: random.Random) -> list[Step]:
    """Puts a slow or a silent link before some steps. The other steps keep their numbers."""
    extended, numbers = [], itertools.count(FIRST_LINK)
    for step in steps:
        if chance.random() < 0.06:
            node_id, rate = chance.choice(BROKERS), chance.choice((0, 5000, 50_000))
            extended.append(Step(next(numbers), 0, "slow_link", (node_id, rate)) if rate else Step(next(numbers), 0, "silence_link", (node_id,)))
        extended.append(step)
    return extended


def _with_exhaustion(steps: list[Step], chance: random.Random) -> list[Step]:
    """Puts a round that exhausts a resource before some rounds. The other steps keep their numbers."""
    extended, numbers = [], itertools.count(FIRST_EXHAUSTION)
    for step in steps:
        if (not extended or extended[-1].name == "settle") and chance.random() < 0.25:
            name, *arguments = chance.choice([("exhaust_groups",), *(("exhaust_disks", chance.choice(BROKERS), it) for it in REMEDIES)])
            extended += [Step(next(numbers), 0, name, tuple(arguments)), Step(next(numbers), 1, "settle", ())]
        extended.append(step)
    return extended


def _round(chance: random.Random) -> list[Call]:
    """Interleaves sequences, each of which keeps its order."""
    first = _fault(chance)
    sequences = [first[1:], *(_fault(chance) for _ in range(chance.randint(1, 2))), *(_action(chance) for _ in range(chance.randint(3, 5)))]
    calls = first[:1]
    while sequences := [it for it in sequences if it]:
        calls.append(chance.choice(sequences).pop(0))
    return calls


def _fault(chance: random.Random) -> list[Call]:
    a, b, c = chance.sample(BROKERS, 3)
    recover, heal = ([[("recover", a)], [("heal_network",)]] if chance.random() < 0.4 else [[], []])
    sides = chance.sample([(a,), chance.choice([(b,), (b, c), (CONTROLLERS,), (b, c, CONTROLLERS)])], 2)
    return chance.choice([
        [("kill", a), *recover],
        [("terminate", a), *recover],
        [("pause", a), *recover],
        [("cut_one_way", *sides), *heal],
        [("cut_one_way", *sides), ("cut_one_way", *reversed(sides)), *heal],
        [("wipe", a, chance.choice([(1,), (0, 1)])), *recover],
        [("lose_power", a), *recover],
        [("fill_disk", a), *recover],
        [("slow_disk", a, chance.randrange(2), chance.choice((0.2, 2))), *recover],
        [("fail_disk", a), *recover],
        [("remove_directory", a), *recover],
        [(chance.choice(("kill_controller", "pause_controller")),)],
        [("stop_store",)],
        [("fill_partitions", a)],
        [("fill_groups",)],
        [("terminate", a), (chance.choice(("kill", "pause")), b), ("recover", a), ("elect_unclean",)],
    ])


def _action(chance: random.Random) -> list[Call]:
    partition = (chance.choice((*TOPICS, *INTERNAL)), chance.randrange(3))
    reassign = ("reassign", *partition, tuple(chance.sample(BROKERS, chance.choice((2, 3)))))
    trimmed = chance.choice((TRIMMED, TRIMMED, TIERED))
    return chance.choice([
        [reassign],
        [reassign, ("cancel_reassignment", *partition)],
        [("recreate_topic", chance.randrange(3))],
        [("delete_topic",), ("recreate_topic", chance.randrange(3))],
        [("add_partition", chance.choice((COMPACTED, TIERED, TRIMMED, RECREATED)), tuple(chance.sample(BROKERS, 3)))],
        [("set_min_isr", tuple(chance.sample((*TOPICS, *INTERNAL), 3)), chance.choice((1, 1, 2)))],
        [("set_retention", trimmed, chance.choice((1, 5000)))],
        [("delete_records", trimmed, chance.choice((0, 5)))],
        [("elect_preferred",)],
        [("upgrade_features", chance.randint(1, 3))],
        [("delay_end_txn",)],
        [("swap", node_id) for node_id in chance.sample(BROKERS, chance.choice((1, 1, 3)))],
    ])


def shrink(steps: list[Step], fails: Callable[[list[Step]], bool], max_runs: int) -> list[Step]:
    """Drops ever smaller chunks for as long as the rest fails. The last step stays."""
    size = len(steps) // 2
    while size:
        at = 0
        while at < len(steps) - 1 and max_runs:
            candidate, max_runs = steps[:at] + steps[min(at + size, len(steps) - 1):], max_runs - 1
            if fails(candidate):
                steps = candidate
            else:
                at += size
        size //= 2
    return steps
