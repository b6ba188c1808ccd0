"""Runs StockClients.java, and checks what Kafka's own clients saw."""

import subprocess
import zlib

from incident.clients import TIMEOUT_S
from incident.data import LARGE_VALUE_BYTES, History
from incident.deployment import CLIENT_LISTENER, FETCH_BYTES, LOGIN, Form
from weirtest import brokers, jvm, plugins
from weirtest.cluster import KAFKA_3, Cluster
from weirtest.kit import check, equal

# A response, the next one, and the records of a poll.
HEAP_MIB_PER_CLIENT = 170


def run(cluster: Cluster, form: Form, history: History) -> str:
    producers, consumers = form.stock_clients
    command = [*brokers.DIE_WITH_PARENT, brokers.java_for(KAFKA_3), f"-Xmx{HEAP_MIB_PER_CLIENT * (producers + consumers) + 256}m", "-XX:TieredStopAtLevel=1",
               "-cp", f"{plugins.HOME}/classes:{jvm.libs(KAFKA_3)}/*", "weirtest.StockClients", cluster[1].addresses[CLIENT_LISTENER], LOGIN,
               producers, LARGE_VALUE_BYTES, consumers, FETCH_BYTES, form.history_partitions, history.end]
    done = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    check(done.returncode == 0, f"the Java clients failed:\n{done.stderr[-3000:]}")
    rows = [list(map(int, line.split()[1:])) for line in done.stdout.splitlines()]
    equal(len(rows), producers + consumers, "clients that have finished")
    check(not any(row[1] for row in rows), f"(slowest request in ms, retries or closed connections): {[row[:2] for row in rows]}\n{done.stderr[-1500:]}")
    checksums = [zlib.crc32(b"".join(history.values[n, offset] for offset in range(history.end))) for n in range(form.history_partitions)]
    check(all(checksum == checksums[partition] for *_, partition, checksum in rows[producers:]), "a consumer got other records")
    slowest = [max(row[0] for row in part) / 1000 for part in (rows[:producers], rows[producers:])]
    return f"{producers} producers and {consumers} consumers without a retry; slowest Produce {slowest[0]:.1f} s, slowest Fetch {slowest[1]:.1f} s"
