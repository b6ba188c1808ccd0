"""The values that the native library returns, and its errors with librdkafka's codes."""

from typing import Literal, NamedTuple

from confluent_kafka import KafkaError, KafkaException

Key = tuple[str, int]
"""A topic and a partition."""
Position = tuple[int, int | None, str | None]
"""An offset, its leader epoch and its metadata."""

_CODES = {
    "Authentication": KafkaError._AUTHENTICATION,
    "Closed": KafkaError._DESTROY,
    "CommitFailed": KafkaError.UNKNOWN_MEMBER_ID,
    "Config": KafkaError._INVALID_ARG,
    "Connection": KafkaError._TRANSPORT,
    "CorruptRecord": KafkaError._BAD_MSG,
    "Fenced": KafkaError._FATAL,
    "IllegalState": KafkaError._STATE,
    "InvalidArgument": KafkaError._INVALID_ARG,
    "LogTruncated": KafkaError._AUTO_OFFSET_RESET,
    "Lost": KafkaError._ASSIGNMENT_LOST,
    "NoCoordinator": KafkaError._WAIT_COORD,
    "NoGroup": KafkaError._UNKNOWN_GROUP,
    "NoOffset": KafkaError._AUTO_OFFSET_RESET,
    "NotAssigned": KafkaError._STATE,
    "OffsetOutOfRange": KafkaError._AUTO_OFFSET_RESET,
    "OutOfMemory": KafkaError._CRIT_SYS_RESOURCE,
    "Protocol": KafkaError._BAD_MSG,
    "QueueFull": KafkaError._QUEUE_FULL,
    "RecordTooLarge": KafkaError.MSG_SIZE_TOO_LARGE,
    "Timeout": KafkaError._TIMED_OUT,
    "Tls": KafkaError._SSL,
    "UnknownProperty": KafkaError._INVALID_ARG,
    "Unsupported": KafkaError._UNSUPPORTED_FEATURE,
}


def exception(code: int, action: str, detail: str = "") -> KafkaException:
    """The text has librdkafka's description of the code, because programs search for it."""
    return KafkaException(KafkaError(code, f"{action}: {KafkaError(code).str()}" + (f" ({detail})" if detail else "")))


class Failure(NamedTuple):
    kind: str
    broker_code: int | None
    message: str
    is_retriable: bool
    place: tuple[str | None, int | None, int | None]
    """The topic, partition and offset."""

    def error(self) -> KafkaError:
        code = self.broker_code if self.broker_code and self.kind in ("Broker", "CommitFailed") else _CODES.get(self.kind, KafkaError._FAIL)
        return KafkaError(code, f"{KafkaError(code).str()}: {self.message}".replace("\0", " "), retriable=self.is_retriable)

    def exception(self) -> KafkaException:
        return KafkaException(self.error())

    def of_commit(self) -> Failure:
        """A commit that times out has waited for the coordinator."""
        return self._replace(kind="NoCoordinator") if self.kind == "Timeout" else self


class Rebalance(NamedTuple):
    kind: Literal["assign", "revoke", "lost"]
    id: int
    keys: list[Key]


class Committed(NamedTuple):
    id: int
    failure: Failure | None


class End(NamedTuple):
    key: Key
    offset: int


Event = Failure | Rebalance | Committed | End


class PartitionState(NamedTuple):
    key: Key
    consumed: Position | None
    """The position, if it has moved since the partition was assigned or sought."""
    log_start_offset: int | None
    end_offset: int | None
    lag: int | None
    leader: int
    counters: tuple[int, int, int]
    """Prefetched bytes, consumed records and consumed bytes."""


class Cluster(NamedTuple):
    id: str | None
    controller_id: int
    brokers: list[tuple[int, str, int]]
    """Id, host and port."""
    topics: list[tuple[str, int, list[tuple[int, int, int, list[int], list[int]]]]]
    """Name, error code and partitions: index, error code, leader, replicas and ISR."""
