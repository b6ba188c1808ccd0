"""Three Apache Kafka brokers are replaced in place by weir and swapped back, under load."""

import random

import pytest

from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster
from weirtest.kit import check, wait_until
from weirtest.load import MIN_ISR, Load, read_log
from weirtest.share_load import ShareGroup, StreamsGroup

pytestmark = pytest.mark.jvm


@pytest.mark.seconds(60)
@pytest.mark.parametrize("version", [KAFKA_4, pytest.param(KAFKA_3, marks=pytest.mark.full)])
def test_rolling_swap(test, version):
    chance = random.Random(test.seed)
    with Cluster(test, [JVM] * 3, version, properties=MIN_ISR, controller_properties=MIN_ISR, dynamic_quorum=version == KAFKA_4,
                 witness=True, short_sessions=True) as cluster:
        load = Load(cluster)
        groups = [ShareGroup(cluster, load.plain).start(), StreamsGroup(cluster, load.plain).start()] if version == KAFKA_4 else []
        load.workers += groups
        load.wait_for_progress("before the first swap")

        def settle(when):
            """The runbook's step between two brokers. Afterwards each broker leads partitions and coordinates again."""
            cluster.wait_in_sync()
            wait_until(lambda: not cluster.elect(), "the preferred leaders")
            load.wait_for_progress(when)
            cluster.witness.wait_answered(age_s=1)

        def kill_leader(node):
            check(any(it["leader"] == node.id for it in cluster.wait_in_sync().values()), f"{node} leads no partition")
            node.kill()
            cluster.wait_fenced(node.id)
            load.wait_for_progress(f"after kill -9 of {node}")

        def roll(kind, crash=False):
            for node in chance.sample(list(cluster.brokers.values()), 3):
                if crash:
                    kill_leader(node)
                node.swap(kind)
                settle(f"after the swap to {node}")

        roll(WEIR)
        victim = cluster[chance.randint(1, 3)]
        kill_leader(victim)
        victim.start()
        settle("after the killed leader's return")
        roll(JVM)
        if test.full:
            roll(WEIR, crash=True)
            roll(JVM, crash=True)
        if groups:
            share, streams = groups
            load.producer.stop()
            records = read_log(cluster, load.plain)
            wait_until(lambda: not share.unacknowledged(records), lambda: str(share.unacknowledged(records)))
            for group in groups:
                group.stop()
            test.prove(f"with default features, a share group acknowledged all {len(records)} records, none came again after its confirmation "
                       f"or beyond the delivery limit, and a streams group completed {streams.rebalances} rebalances")
        test.prove(load.verify())
        test.prove(f"seed {test.seed}: each broker went from {version} to weir and back, and a leader was killed; {cluster.peaks()}")
        if test.full:
            test.prove("each implementation also recovered the directories that the other left after kill -9")
