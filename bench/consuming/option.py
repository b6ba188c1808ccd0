"""The CPU time of Kafka's own consumer, alone and beside a producer, under the agent's memory=auto, while the heap has free memory."""

import contextlib
from collections.abc import Iterator

import client
import paired
from consuming.site import Site, create_topic, matching
from paired import Figures, Gate, Verdict
from weirtest import agent, batches, measure
from weirtest.kit import equal
from weirtest.wire import Wire

CPU = Gate(1 / 1.05)
BATCHES, BATCH_RECORDS, VALUE_BYTES = 2000, 100, 100
RECORDS = BATCHES * BATCH_RECORDS
# The rounds of a turn, and the topic that each load writes to.
LOADS = {"consume": (15, []), "copy": (3, ["copy"])}


@contextlib.contextmanager
def copier(site: Site, load: str, *flags: str) -> Iterator[paired.Turn]:
    rounds, target = LOADS[load]
    command = ["java", "-Xmx1g", "-XX:-UseDynamicNumberOfCompilerThreads", *flags, "-cp", site.class_path("Copier"),
               "Copier", site.broker.bootstrap, "source", str(RECORDS), *target]
    with contextlib.closing(client.Process("Copier", command)) as process:
        def turn() -> Figures:
            with measure.CpuTime(process.pid) as cpu:
                for _ in range(rounds):
                    process.send("")
                    equal(process.read_line(), str(RECORDS), "the records of a round")
            return {"rate": rounds * RECORDS / cpu.working, paired.COMPILING: cpu.compiling}
        yield turn


def compare_load(site: Site, load: str) -> list[Verdict]:
    def rates(results: paired.Results) -> list[paired.Comparison]:
        return [results.compare(f"{load}: records per CPU-second, memory=auto / stock", "rate", "memory=auto", "stock", CPU)]

    with copier(site, load) as stock, copier(site, load, agent.flag("memory=auto")) as limited:
        results = paired.take({"stock": stock, "memory=auto": limited}, site.limits, rates, warm_share=paired.WARM_SHARE)
    return list(paired.report(results.comparisons))


def compare(site: Site) -> list[Verdict]:
    create_topic(site.broker.bootstrap, "source", 1)
    wire, batch = Wire(site.broker.bootstrap), batches.build([bytes(VALUE_BYTES)] * BATCH_RECORDS)
    equal(wire.create_topic("copy", 1, {"retention.bytes": "0", "segment.bytes": str(64 << 20)}), 0, "the error of CreateTopics")
    equal({wire.produce("source", 0, batch)[0] for _ in range(BATCHES)}, {0}, "the errors of Produce")
    return [verdict for load in matching(list(LOADS), site.options.only) for verdict in compare_load(site, load)]
