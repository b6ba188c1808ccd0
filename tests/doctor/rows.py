"""For each row of the doctor's catalog, a real dump that it describes, and the edits of that dump that falsify one of its conditions.

A unit test in crates/doctor/src/catalog fails if a row with conditions is missing here."""

import re
from typing import NamedTuple

Edits = list[tuple[bytes, bytes]]


class Row(NamedTuple):
    # The first words of the row's cause.
    story: str
    # The loads of test_heap_fixes.py whose dumps the row describes.
    loads: str
    edits: Edits

    def falsify(self, dump: bytes) -> bytes:
        for pattern, replacement in self.edits:
            dump = re.sub(pattern, replacement, dump)
        return dump


def renamed(*names: str) -> Edits:
    """The edits that give classes, fields or methods another last letter."""
    return [(re.escape(name.encode()), name[:-1].encode() + b"_") for name in names]


def only_renamed(name: str) -> Edits:
    """The same for a class, but not for those whose names begin with its name."""
    return [(re.escape(name.encode()) + rb"(?![\w$])", name[:-1].encode() + b"_")]


def one_name(prefix: str) -> Edits:
    return [(prefix.encode() + rb"-[0-9a-f-]{36}", prefix.encode() + b"-" + 36 * b"0")]


# HotSpot's record of an array of bytes becomes that of an array of booleans.
NO_BYTES = [(rb"(?s)(\x23\0\0.{6}\0\0\0\x01[\0-\x0f].{3})\x08", b"\\1\x04")]
NO_BROKER = only_renamed("network/SocketServer")
NO_CLIENT_STATE = renamed("nioSelector")
ROWS = [
    Row("Their number suggests a leak", "unclosed_admins unclosed_consumers unclosed_producers", NO_CLIENT_STATE),
    Row("Clients stay on the heap", "closed_producers", NO_CLIENT_STATE),
    Row("The number of open clients suggests a leak", "unclosed_streams", renamed("org/apache/kafka/streams")),
    Row("A consumer buffers a whole fetch", "consumer_fetches many_consumers", NO_BYTES),
    Row("A consumer decompresses and deserializes", "large_poll", renamed("consumer/ConsumerRecord")),
    Row("The application or one of its libraries keeps records", "polled_records queued_polls", renamed("consumer/ConsumerRecord")),
    Row("A producer's accumulator", "producer_buffer small_records", NO_BYTES + renamed("/ProducerBatch", "$Thunk")),
    Row("The producer splits a batch", "split_batches", renamed("isSplitBatch")),
    Row("The producer blocks", "blocked_sends", renamed("internals/BufferPool")),
    Row("A client has metrics for each topic", "libraries", [(rb"tenant-(\d)\d", rb"tenant-\g<1>0"), (rb"tenant-\d", b"tenant-0")]),
    Row("A compressed record is allocated", "large_record", only_renamed("record/DefaultRecord")),
    Row("One record needs", "one_record", renamed("parseRecord")),
    Row("Several threads were each handling", "parallel_records", renamed("parseRecord")),
    Row("Tasks are submitted to an executor", "executor_queue", [(b"java/util/concurrent/FutureTask", b"java/util/c/ScheduledFutureTask")]),
    Row("Virtual threads keep", "libraries", only_renamed("vm/Continuation")),
    Row("The JDK keeps this table", "libraries", renamed("java/util/zip/ZipFile", "java/lang/Module", "bootLayer")),
    # Connect and connectors
    Row("A Connect sink task keeps", "sink_buffer", renamed("SinkRecord")),
    Row("A sink task converts all records", "stalled_worker", renamed("SinkRecord")),
    Row("One call of a connector's task", "stalled_worker", renamed("deliverMessages")),
    Row("A source task returned these records", "stalled_worker", renamed("/SourceRecord")),
    Row("A source task commits offsets in order", "libraries", renamed("$SubmittedRecord")),
    Row("By default, Debezium limits its queue", "change_queue", renamed("/DataChangeEvent", "/SourceRecord")),
    Row("Debezium's Oracle connector", "libraries", renamed("/DmlEvent")),
    Row("Debezium's schema history keeps", "libraries", renamed("/HistoryRecord", "/BasicDocument")),
    Row("The JDBC driver loads the whole result", "libraries", renamed("core/Tuple") + NO_BYTES),
    # Streams
    Row("The record cache of Kafka Streams", "streams_cache", renamed("$LRUNode")),
    Row("An in-memory state store", "streams_store", NO_BYTES + renamed("utils/Bytes")),
    Row("A suppress() of Kafka Streams", "streams_suppression", renamed("/BufferValue", "/BufferKey", "utils/Bytes")),
    Row("Kafka Streams buffers the input records", "stalled_streams", renamed("consumer/ConsumerRecord")),
    Row("A state store keeps every iterator", "stalled_streams", [(rb"Iterator(?![\w$])", b"Iterato_")]),
    # Brokers
    Row("The broker keeps producer state", "producer_state", renamed("/ProducerStateEntry")),
    Row("The coordinator keeps all groups", "group_offsets", one_name("report")),
    Row("The coordinator keeps every member", "group_members", renamed("/MemberMetadata", "/ClassicGroupMember")),
    Row("The coordinator keeps every transactional id", "transactional_ids", one_name("billing")),
    Row("The coordinator keeps a buffer", "described_configs", NO_BYTES),
    Row("The controller takes 8 MiB", "described_configs", NO_BYTES),
    Row("The log cleaner allocates", "described_configs", NO_BYTES),
    Row("One request needs", "described_configs", renamed("server/KafkaApis")),
    Row("The controller builds all new partitions", "mistyped_partitions", renamed("/StripedReplicaPlacer", "/ReplicationControlManager")),
    Row("Every client id has its own metrics", "quota_client_ids", one_name("checkout")),
    Row("Fetch sessions are limited", "fetch_sessions", only_renamed("/FetchSession")),
    Row("Fetch requests wait in the purgatory", "fetch_purgatory", only_renamed("/DelayedFetch")),
    Row("Produce requests wait in the purgatory", "broker_parts", only_renamed("/DelayedProduce")),
    Row("Incoming requests are allocated", "large_requests", NO_BYTES),
    Row("Responses stay on the heap", "broker_parts", only_renamed("requests/FetchRequest")),
    Row("Every replica fetcher holds", "broker_parts", NO_BYTES),
    Row("Every remote read allocates", "broker_parts", NO_BYTES),
    Row("The remote index cache keeps", "broker_parts", renamed("internalCache")),
    Row("The broker keeps the metadata of every remote segment", "broker_parts", only_renamed("/RemoteLogMetadataCache")),
    Row("Every open connection keeps buffers", "broker_parts", [(rb"(?<![\w/])channels(?![\w/])", b"channel_")]),
    Row("One address has most of the open connections", "tls_connections", [(rb"-127\.0\.0\.1:", b"_127.0.0.1_")]),
    Row("Each thread of a pool keeps its own", "broker_parts", renamed("kafka-request-handler")),
    Row("A small compressed batch can declare", "declared_record", NO_BROKER),
    Row("A small request can declare", "declared_fields", NO_BROKER),
]


def of(load: str) -> list[Row]:
    return [row for row in ROWS if load in row.loads.split()]
