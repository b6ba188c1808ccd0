"""The interface of confluent-kafka's Consumer: its arguments, results and errors."""

import struct
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Self, overload

import confluent_kafka
from confluent_kafka import OFFSET_END, OFFSET_INVALID, KafkaError, KafkaException, TopicPartition

from weir import _config
from weir._link import Link
from weir._native import Message
from weir._partitions import NO_POSITION, Positions, topic_partition
from weir._session import Session
from weir._types import Cluster, Key, exception

if TYPE_CHECKING:
    from confluent_kafka.admin import ClusterMetadata

type _AnyMessage = Message | confluent_kafka.Message
_RebalanceCallback = Callable[[Any, list[TopicPartition]], object]
_MAX_MESSAGES = 1_000_000


class Consumer:
    """A consumer with the methods and the configuration of `confluent_kafka.Consumer`, which stays within `buffer.memory`."""

    # The attributes have mangled names, because subclasses written for the stock consumer may use any other.
    def __init__(self, config: dict[str, Any] | None = None, /, **properties: Any) -> None:
        if not isinstance(config, dict) and (config is not None or not properties):
            raise TypeError("expected configuration dict")
        parsed = _config.parse({**(config or {}), **properties})
        self.__link = Link(parsed)
        self.__session = Session(parsed, self.__link)

    def __open(self) -> Session:
        self.__link.native  # noqa: B018 - It raises if the consumer is closed.
        return self.__session

    def poll(self, timeout: float | None = -1) -> Message | None:
        """Returns the next message, or None after `timeout` seconds. Check its `error()`. Callbacks run in this call."""
        found = self.__link.take()
        if type(found) is Message:
            return found
        if found is not None:
            self.__link.queue(found)
        messages = self.__open().collect(self, 1, timeout)
        return messages[0] if messages else None

    def consume(self, num_messages: int = 1, timeout: float | None = -1) -> list[Message]:
        """Like `poll`, but waits for `num_messages`. It returns fewer once they take a quarter of `buffer.memory`."""
        if not 0 <= num_messages <= _MAX_MESSAGES:
            raise ValueError(f"num_messages must be between 0 and {_MAX_MESSAGES} (1M)")
        return self.__open().collect(self, num_messages, timeout)

    def subscribe(self, topics: list[str], on_assign: _RebalanceCallback | None = None, on_revoke: _RebalanceCallback | None = None,
                  on_lost: _RebalanceCallback | None = None) -> None:
        """Replaces the subscription. A topic that starts with "^" is a regular expression."""
        session = self.__open()
        if not isinstance(topics, list):
            raise TypeError("expected list of topic unicode strings")
        callbacks = {"assign": on_assign, "revoke": on_revoke, "lost": on_lost or on_revoke}
        for kind, callback in callbacks.items():
            if callback is not None and not callable(callback):
                raise TypeError(f"on_{kind} expects a callable")
        session.subscribe([str(topic) for topic in topics], callbacks)

    def unsubscribe(self) -> None:
        """Gives up the partitions and leaves the group. `on_revoke` runs in this call."""
        self.__open().unsubscribe(self)

    def assign(self, partitions: list[TopicPartition], /) -> None:
        """Reads exactly `partitions`, each from its offset or else from the committed one."""
        session = self.__open()
        session.reassign(list(session.partitions.assigned), _positions(partitions), is_incremental=False)

    def unassign(self) -> None:
        """Stops reading all partitions."""
        session = self.__open()
        session.reassign(list(session.partitions.assigned), [], is_incremental=False)

    def incremental_assign(self, partitions: list[TopicPartition], /) -> None:
        """Adds `partitions` to the assignment."""
        self.__open().reassign([], _positions(partitions), is_incremental=True)

    def incremental_unassign(self, partitions: list[TopicPartition], /) -> None:
        """Removes `partitions` from the assignment."""
        self.__open().reassign(_keys(partitions), [], is_incremental=True)

    def assignment(self) -> list[TopicPartition]:
        """The assigned partitions, with the offsets that they were assigned at."""
        return [topic_partition(key, it.start) for key, it in self.__open().partitions.assigned.items()]

    def seek(self, partition: TopicPartition) -> None:
        """Continues an assigned partition at the given offset, which may be a logical one."""
        self.__open().partitions.seek(*_positions([partition])[0])

    def pause(self, partitions: list[TopicPartition]) -> None:
        """Stops delivering `partitions` until they are resumed."""
        self.__open().partitions.set_paused(_keys(partitions), True)

    def resume(self, partitions: list[TopicPartition]) -> None:
        """Continues paused partitions."""
        self.__open().partitions.set_paused(_keys(partitions), False)

    def position(self, partitions: list[TopicPartition]) -> list[TopicPartition]:
        """The offset after the last message of each partition, or OFFSET_INVALID if there was none since it was assigned or sought."""
        return [topic_partition(*it) for it in self.__open().partitions.positions(_keys(partitions))]

    def store_offsets(self, message: _AnyMessage | None = None, offsets: list[TopicPartition] | None = None) -> None:
        """Marks offsets for the next commit. It needs `enable.auto.offset.store=false`."""
        session = self.__open()
        if (positions := _given_positions(message, offsets, "store")) is None:
            raise ValueError("expected either message or offsets")
        session.partitions.store(positions)

    @overload
    def commit(self, message: _AnyMessage | None = None, offsets: list[TopicPartition] | None = None, *,
               asynchronous: Literal[False]) -> list[TopicPartition]: ...
    @overload
    def commit(self, message: _AnyMessage | None = None, offsets: list[TopicPartition] | None = None,
               asynchronous: bool = True, **former_name: bool) -> list[TopicPartition] | None: ...
    def commit(self, message: _AnyMessage | None = None, offsets: list[TopicPartition] | None = None,
               asynchronous: bool = True, **former_name: bool) -> list[TopicPartition] | None:
        """Commits the offset after `message`, or `offsets`, or the stored offsets. An asynchronous commit reports to `on_commit`."""
        session, asynchronous = self.__open(), former_name.pop("async", asynchronous)
        if former_name:
            raise TypeError(f"commit() got an unexpected keyword argument {next(iter(former_name))!r}")
        positions = _given_positions(message, offsets, "commit")
        obstacle = session.commit_obstacle(positions is None)
        if positions is None:
            positions = [] if session.is_lost else session.partitions.uncommitted()
        if asynchronous:
            session.partitions.commit_async(positions, obstacle)
            return None
        if obstacle:
            raise obstacle.exception()
        session.partitions.commit(positions, session.coordinator_seconds)
        return [topic_partition(*it) for it in positions]

    def committed(self, partitions: list[TopicPartition], timeout: float | None = -1) -> list[TopicPartition]:
        """The group's committed offsets, with OFFSET_INVALID for a partition that has none."""
        session, keys = self.__open(), _keys(partitions)
        found = self.__link.look_up(partial(self.__link.native.committed, keys), _seconds(timeout))
        session.partitions.note_committed(found)
        positions = dict(found)
        return [topic_partition(key, positions.get(key, NO_POSITION)) for key in keys]

    def get_watermark_offsets(self, partition: TopicPartition, timeout: float | None = -1, cached: bool = False) -> tuple[int, int]:
        """The first offset and the end offset. With `cached`, those of the last fetch, or OFFSET_INVALID."""
        session, (key,) = self.__open(), _keys([partition])
        if not cached:
            self.__check_existence([key], timeout, "Failed to get watermark offsets")
            return session.partitions.watermarks(key, _seconds(timeout))
        state = self.__link.native.partition_state(key)
        low, high = (state.log_start_offset, state.end_offset) if state else (None, None)
        return OFFSET_INVALID if low is None else low, OFFSET_INVALID if high is None else high

    def offsets_for_times(self, partitions: list[TopicPartition], timeout: float | None = -1) -> list[TopicPartition]:
        """The first offset at or after the time that each `offset` gives in milliseconds, or OFFSET_END."""
        self.__open()
        if not (times := [(key, time) for key, (time, _, _) in _positions(partitions)]):
            raise exception(KafkaError._INVALID_ARG, "Failed to get offsets")
        self.__check_existence([key for key, _ in times], timeout, "Failed to get offsets")
        found = dict(self.__link.look_up(partial(self.__link.native.list_offsets, times), _seconds(timeout)))
        return [topic_partition(key, found.get(key, (OFFSET_END, None, None))) for key, _ in times]

    def __check_existence(self, keys: list[Key], timeout: float | None, action: str) -> None:
        """A lookup would wait for a missing partition until its timeout, which by default is for ever."""
        states = ((key, self.__link.native.partition_state(key)) for key in keys)
        if doubtful := {key for key, state in states if not state or state.leader < 0}:
            topics = self.__cluster(list({topic for topic, _ in doubtful}), timeout).topics
            if missing := doubtful - {(name, partition[0]) for name, _, partitions in topics for partition in partitions}:
                topic, partition = min(missing)
                is_forbidden = any(code == KafkaError.TOPIC_AUTHORIZATION_FAILED for _, code, _ in topics)
                raise exception(KafkaError.TOPIC_AUTHORIZATION_FAILED if is_forbidden else KafkaError._UNKNOWN_PARTITION, action,
                                f"{topic} [{partition}]")

    def __cluster(self, topics: list[str] | None, timeout: float | None) -> Cluster:
        try:
            return self.__link.look_up(partial(self.__link.native.cluster, topics), _seconds(timeout))
        except KafkaException as failed:
            if failed.args[0].code() != KafkaError._TIMED_OUT:
                raise
            raise exception(KafkaError._TRANSPORT, "Failed to get metadata", failed.args[0].str()) from None

    def list_topics(self, topic: str | None = None, timeout: float | None = -1) -> "ClusterMetadata":  # noqa: UP037 - inspect.signature would evaluate it.
        """The brokers, and one topic or all."""
        from confluent_kafka.admin import BrokerMetadata, ClusterMetadata, PartitionMetadata, TopicMetadata

        cluster = self.__cluster(None if topic is None else [topic], timeout)
        brokers = {node: _filled(BrokerMetadata(), id=node, host=host, port=port) for node, host, port in cluster.brokers}
        topics = {
            name: _filled(TopicMetadata(), topic=name, error=_error(code), partitions={
                index: _filled(PartitionMetadata(), id=index, leader=leader, replicas=replicas, isrs=isr, error=_error(partition_code))
                for index, partition_code, leader, replicas, isr in partitions
            })
            for name, code, partitions in cluster.topics
        }
        return _filled(ClusterMetadata(), cluster_id=cluster.id, controller_id=cluster.controller_id, brokers=brokers, topics=topics)

    def cluster_id(self, timeout: float | None = -1) -> str | None:
        """The cluster's id."""
        return self.__link.look_up(partial(self.__link.native.cluster, []), _seconds(timeout)).id

    def memberid(self) -> str | None:
        """The id that the group's coordinator has given this consumer."""
        return self.__link.native.group_metadata()[2] or None

    def consumer_group_metadata(self) -> bytes:
        """The membership, for the stock producer's `send_offsets_to_transaction`."""
        group, generation, member, instance = self.__link.native.group_metadata()
        names = f"{group}\0{member}\0" + ("\1" if instance is None else f"\0{instance}\0")
        return b"CGMDv2:" + struct.pack("=i", generation) + names.encode()

    def set_sasl_credentials(self, username: str, password: str) -> None:
        """Sets the PLAIN or SCRAM credentials of later connections."""
        self.__link.native.set_sasl_credentials(username, password)

    def close(self) -> None:
        """Commits the stored offsets if `enable.auto.commit` is set, and leaves the group. `on_revoke` runs in this call.

        After an exception, even a caught one, the commit leaves out the messages of the latest poll."""
        self.__session.close(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _seconds(timeout: float | None) -> float:
    return -1 if timeout is None else timeout


def _positions(partitions: list[TopicPartition]) -> Positions:
    if not isinstance(partitions, list) or not all(isinstance(it, TopicPartition) for it in partitions):
        raise TypeError("requires list of TopicPartition")
    return [((it.topic, it.partition), (it.offset, it.leader_epoch, it.metadata)) for it in partitions]


def _keys(partitions: list[TopicPartition]) -> list[Key]:
    return [key for key, _ in _positions(partitions)]


def _given_positions(message: _AnyMessage | None, offsets: list[TopicPartition] | None, verb: str) -> Positions | None:
    if message is None:
        return None if offsets is None else _positions(offsets)
    if offsets is not None:
        raise ValueError("message and offsets are mutually exclusive")
    if not isinstance(message, Message | confluent_kafka.Message):
        raise TypeError("expected confluent_kafka.cimpl.Message")
    topic, partition, offset, error = message.topic(), message.partition(), message.offset(), message.error()
    if error is not None or topic is None or partition is None or offset is None:
        raise exception(KafkaError._INVALID_ARG, f"Cannot {verb} offsets for message with error", "" if error is None else error.str())
    return [((topic, partition), (offset + 1, message.leader_epoch(), None))]


def _error(code: int) -> KafkaError | None:
    return KafkaError(code) if code else None


def _filled[T](metadata: T, **attributes: object) -> T:
    vars(metadata).update(attributes)
    return metadata
