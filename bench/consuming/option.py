"""The CPU time of Kafka's own consumer and producer under the agent's option memory, while the heap has free memory."""

import functools
import subprocess

import paired
from consuming.site import TIMEOUT_SECONDS, Site, create_topic, matching
from paired import Figures, Gate, Verdict
from weirtest import agent, batches, brokers
from weirtest.kit import equal
from weirtest.wire import Wire

CPU = Gate(1 / 1.05)
BATCHES, BATCH_RECORDS, VALUE_BYTES = 2000, 100, 100
# The rounds, and the topic that each load writes to.
LOADS = {"consume": (200, []), "copy": (30, ["copy"])}


def compare_load(site: Site, load: str) -> list[Verdict]:
    rounds, target = LOADS[load]

    def turn(flags: list[str]) -> Figures:
        command = [*brokers.DIE_WITH_PARENT, "java", "-Xmx1g", *flags, "-cp", site.class_path("Copier"), "Copier", site.broker.bootstrap, "source",
                   str(BATCHES * BATCH_RECORDS), str(rounds), *target]
        return {"rate": float(subprocess.run(command, capture_output=True, text=True, check=True, timeout=TIMEOUT_SECONDS).stdout.split()[-1])}

    def rates(results: paired.Results) -> list[paired.Comparison]:
        return [results.compare(f"{load}: records per CPU-second, memory=auto / stock", "rate", "memory=auto", "stock", CPU)]

    contenders = {"stock": functools.partial(turn, []), "memory=auto": functools.partial(turn, [agent.flag("memory=auto")])}
    return list(paired.report(paired.take(contenders, site.limits, rates).comparisons))


def compare(site: Site) -> list[Verdict]:
    create_topic(site.broker.bootstrap, "source", 1)
    client, batch = Wire(site.broker.bootstrap), batches.build([bytes(VALUE_BYTES)] * BATCH_RECORDS)
    equal(client.create_topic("copy", 1, {"retention.bytes": "0", "segment.bytes": str(64 << 20)}), 0, "the error of CreateTopics")
    equal({client.produce("source", 0, batch)[0] for _ in range(BATCHES)}, {0}, "the errors of Produce")
    return [verdict for load in matching(list(LOADS), site.options.only) for verdict in compare_load(site, load)]
