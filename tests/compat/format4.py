"""What the data of the releases from 0.3.0 on in data/ holds beyond that of format2.py: `weir-summary` and `weir-reserve`."""

import re

from compat import format2, stored, summary
from weirtest import batches
from weirtest.kit import check, equal

RELEASES = ("997fa519", "5c4144c3", "a11d266a", "6c3b4275", "4f6cc09e")
RESERVE = "weir-reserve"
# Only a directory with this many logs gets a summary. `stored.observe` does not read a topic with such a name.
FILLER, FILLER_PARTITIONS = "__filler", 1000


def write(test, server):
    """Fills a new server, restarts it, and writes to a summarized log. Returns the idempotent producer's id and epoch."""
    equal(server.wire().create_topic(FILLER, FILLER_PARTITIONS), 0, FILLER)
    producer = format2.write(test, server)
    equal(server.stop(), 0, "exit code")
    server.start()
    equal(server.wire().produce("codecs", 0, batches.build([b"after the summary"], stored.TIME + 5 * stored.HOUR)), (0, 60), "Produce")
    return producer


def summarized(data):
    """The logs, other than the filler's, that the release would open from its summary."""
    logs = summary.unchanged(data)
    check(len(logs) > FILLER_PARTITIONS, f"summary.py and the release agree on the fingerprints of only {len(logs)} logs")
    return [it for it in logs if not it.startswith(FILLER)]


def opened_from_summary(server):
    found = re.search(rb"from the summary unchanged=(\d+)", server.log.read_bytes()[server.log_before:])
    return int(found[1]) if found else 0
