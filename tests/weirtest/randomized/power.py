"""Schedules in which one machine at a time loses its power, at any moment and at default settings. Nothing acknowledged may be lost.

The other brokers keep their contact with the controller, because losing one of them too would be a second fault."""

import random

from weirtest.randomized.schedule import (
    BROKERS,
    COMPACTED,
    INTERNAL,
    RECREATED,
    SERVING,
    STARTING,
    STOPPING,
    TIERED,
    TOPICS,
    TRIMMED,
    Call,
    Layout,
    Step,
)

ALL_TOPICS = (*TOPICS, *INTERNAL)
# The backups that are taken of a standalone server in each round, and restored.
BACKUPS = 5


def generate(seed: int, rounds: int, is_standalone: bool) -> tuple[Layout, list[Step]]:
    chance, brokers = random.Random(f"power {seed}"), BROKERS[:1] if is_standalone else BROKERS
    layout, steps = Layout(1, {topic: chance.randint(1, len(brokers)) for topic in ALL_TOPICS}, old_features=False), []
    for _ in range(rounds):
        for name, *arguments in _round(chance, brokers):
            steps.append(Step(len(steps), chance.choice((0, 0.2, 1, 2, 3)), name, tuple(arguments)))
    return layout, steps


def _round(chance: random.Random, brokers: tuple[int, ...]) -> list[Call]:
    victim, calls = chance.choice(brokers), []
    others = tuple(it for it in brokers if it != victim)
    if others:
        calls.append(("set_min_isr", tuple(chance.sample(ALL_TOPICS, 5)), 1))
        # The victim then shrinks the ISRs that it leads to itself, before or after its first crash.
        calls += chance.choice([[], [("cut_one_way", (victim,), others), ("cut_one_way", others, (victim,))]])
    for _ in range(2 if others else 4):
        calls += [_action(chance, victim, brokers) for _ in range(2)]
        moment = chance.choice((SERVING, SERVING, STOPPING, STARTING))
        # A member opens its logs only once its former session has expired.
        longest_s = {SERVING: 2, STOPPING: 0.5 if others else 0.1, STARTING: 6 if others else 0.4}[moment]
        calls += [("crash", victim, moment, round(chance.uniform(0, longest_s), 3), chance.random() < 0.8), ("recover", victim)]
    return [*calls, *([] if others else [("back_up", BACKUPS)]), ("settle",)]


def _action(chance: random.Random, victim: int, brokers: tuple[int, ...]) -> Call:
    trimmed = chance.choice((TRIMMED, TIERED))
    return chance.choice([
        *[("set_policy", policy) for policy in ("delete", "compact", "compact,delete")],
        ("move_replicas", victim, chance.choice(ALL_TOPICS), chance.randrange(2)),
        ("recreate_topic", chance.randrange(3)),
        ("add_partition", chance.choice((COMPACTED, TIERED, TRIMMED, RECREATED)), tuple(chance.sample(brokers, len(brokers)))),
        ("set_retention", trimmed, chance.choice((1, 5000))),
        ("delete_records", trimmed, chance.choice((0, 5))),
        ("delay_end_txn",),
    ])
