"""Groups that have members but no offsets, as Kafka Connect's have, and abandoned groups that fill the budget meanwhile."""

import itertools
from collections.abc import Iterable

from weirtest import frames
from weirtest.budgeted import each_partition, partitions_of

COORDINATOR_NOT_AVAILABLE = 15
frames.APIS["LeaveGroup"] = (13, 1, False, (("group", "str"), ("member", "str")), (("throttle_ms", "i32"), ("error", "i16")))


def join(client: frames.Client, group: str, size_bytes: int = 200, rebalance_ms: int = 120_000) -> tuple[int, str]:
    """The only member joins and gets its assignment. Returns the error code and the member id."""
    joined = client.call("JoinGroup", group=group, session_ms=120_000, rebalance_ms=rebalance_ms, member="", type="connect",
                         protocols=[{"name": "sessioned", "metadata": bytes(size_bytes)}])
    member = joined["member"]
    return joined["error"] or client.call("SyncGroup", group=group, generation=joined["generation"], member=member,
                                          assignments=[{"member": member, "assignment": bytes(size_bytes)}])["error"], member


def leave(client: frames.Client, group: str, member: str) -> int:
    return client.call("LeaveGroup", group=group, member=member)["error"]


def commit(client: frames.Client, group: str, topic: str, partitions: int, size_bytes: int) -> int:
    """The highest error code of a commit with this much metadata in each partition."""
    topics = each_partition([topic], partitions, offset=1, leader_epoch=-1, metadata="m" * size_bytes)
    return max(it["error"] for it in partitions_of(client.call("OffsetCommit", group=group, generation=-1, member="", topics=topics)))


def abandon(client: frames.Client, names: Iterable[str], topic: str, partitions: int, size_bytes: int) -> list[str]:
    """Commits for one group after another, until one is refused. Returns the groups that were not."""
    return list(itertools.takewhile(lambda name: not commit(client, name, topic, partitions, size_bytes), names))
