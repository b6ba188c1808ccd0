"""Members of share and streams groups at the level of requests."""

from collections.abc import Iterable, Mapping
from typing import Any

from weirtest.kit import equal, wait_until
from weirtest.messages import Connection, Message

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
GROUP_RESOURCE = 32
EARLIEST = {"share.auto.offset.reset": "earliest"}
# For a standalone server.
ENABLED = {"log.dirs.format.release": "4.4", "share.coordinator.state.topic.num.partitions": 2, "group.share.min.record.lock.duration.ms": 1000}
ROLES = ("active_tasks", "standby_tasks", "warmup_tasks")
# By partition: first offset, last offset and acknowledge types.
Acknowledgements = Mapping[int, list[tuple[int, int, list[int]]]]


def configure(client: Connection, group: str, config: Mapping[str, object]) -> None:
    equal(client.alter(group, config, GROUP_RESOURCE)[0], 0, f"the configs of {group}")


def start_at(client: Connection, group: str, topic: str, offsets: Mapping[int, int]) -> None:
    """Creates or resets a share group's state, which lets sessions fetch without joining."""
    partitions = [{"partition_index": index, "start_offset": offset} for index, offset in offsets.items()]

    def is_done() -> bool:
        client.find_coordinator(group)
        response = client.ask("AlterShareGroupOffsets", group_id=group, topics=[{"topic_name": topic, "partitions": partitions}])
        return not response["error_code"] and not any(it["error_code"] for it in partitions_of(response))
    wait_until(is_done, f"the start offsets of {group}")


def partitions_of(response: Message) -> list[Message]:
    return [it for topic in response["responses"] for it in topic["partitions"]]


def acquired(response: Message) -> dict[tuple[int, int], int]:
    """Delivery counts by partition and offset."""
    return {(it["partition_index"], offset): span["delivery_count"] for it in partitions_of(response) for span in it["acquired_records"]
            for offset in range(span["first_offset"], span["last_offset"] + 1)}


def accept_all(response: Message) -> Acknowledgements:
    return {it["partition_index"]: [(span["first_offset"], span["last_offset"], [ACCEPT]) for span in it["acquired_records"]]
            for it in partitions_of(response) if it["acquired_records"]}


class Session:
    """A share session for one topic, on a connection of its own."""

    def __init__(self, address: str, group: str, member: str, topic_id: bytes, partitions: Iterable[int] = (0,), timeout: float = 120) -> None:
        self.client, self.topic_id, self.partitions, self.epoch = Connection(address, timeout), topic_id, list(partitions), 0
        self.names = {"group_id": group, "member_id": member}

    def _begin(self, api: str, acknowledgements: Acknowledgements, **fields: Any) -> None:
        partitions = [{"partition_index": index, "acknowledgement_batches": [
            {"first_offset": first, "last_offset": last, "acknowledge_types": kinds} for first, last, kinds in batches]}
            for index, batches in acknowledgements.items()]
        topics = [{"topic_id": self.topic_id, "partitions": partitions}] if partitions else []
        self.client.begin(api, **{**self.names, "share_session_epoch": self.epoch, "topics": topics, **fields})
        self.epoch += 1

    def begin_fetch(self, acknowledgements: Acknowledgements | None = None, **fields: Any) -> None:
        added: Acknowledgements = {index: [] for index in self.partitions if self.epoch == 0}
        self._begin("ShareFetch", {**added, **(acknowledgements or {})}, **{"min_bytes": 1, "max_records": 500, "batch_size": 500, **fields})

    def fetch(self, acknowledgements: Acknowledgements | None = None, **fields: Any) -> Message:
        self.begin_fetch(acknowledgements, **fields)
        return self.client.finish()

    def take(self, **fields: Any) -> Message:
        """The next response with records."""
        return dict(wait_until(lambda: accept_all(it := self.fetch(max_wait_ms=1000, **fields)) and it, "acquired records"))

    def acknowledge(self, acknowledgements: Acknowledgements, **fields: Any) -> dict[int, int]:
        """Error codes by partition."""
        self._begin("ShareAcknowledge", acknowledgements, **fields)
        response = self.client.finish()
        return dict.fromkeys(acknowledgements, response["error_code"]) | {it["partition_index"]: it["error_code"] for it in partitions_of(response)}


class StreamsMember:
    """Takes up and gives up tasks at once."""

    def __init__(self, group: str, member: str, subtopologies: list[Message], **fields: Any) -> None:
        self.names = {"group_id": group, "member_id": member, "process_id": member, "rebalance_timeout_ms": 60_000, **fields}
        self.subtopologies, self.epoch = subtopologies, 0
        self.owned: Message = {role: [] for role in ROLES}

    def tasks(self, role: str = "active_tasks") -> set[tuple[str, int]]:
        return {(it["subtopology_id"], index) for it in self.owned[role] for index in it["partitions"]}

    def beat(self, client: Connection, **fields: Any) -> Message:
        if self.epoch == 0:
            self.owned = {role: [] for role in ROLES}
            fields = {"topology": {"subtopologies": self.subtopologies}, **fields}
        response = client.ask("StreamsGroupHeartbeat", **{**self.names, **self.owned, "member_epoch": self.epoch, **fields})
        if not response["error_code"]:
            self.epoch = max(response["member_epoch"], 0)
            self.owned |= {role: response[role] for role in ROLES if response[role] is not None}
        return response
