package weir.consumer;

import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Queue;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RecordDeserializationException;
import org.apache.kafka.common.errors.RecordDeserializationException.DeserializationExceptionOrigin;
import org.apache.kafka.common.header.Headers;
import org.apache.kafka.common.header.internals.RecordHeader;
import org.apache.kafka.common.header.internals.RecordHeaders;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;
import org.apache.kafka.common.serialization.Deserializer;
import weir.agent.MemoryProbe;

/** Deserializes the records of a poll. A partition's position never stays past a record that the application did not get. */
final class RecordReader<K, V> {
    private final Session session;
    private final Deserializer<K> keys;
    private final Deserializer<V> values;
    private final Access keyAccess;
    private final Access valueAccess;
    private final ConsumerMetrics metrics;

    RecordReader(Session session, Deserializer<K> keys, Deserializer<V> values, ConsumerMetrics metrics) {
        this.session = session;
        this.keys = keys;
        this.values = values;
        keyAccess = Access.of(keys);
        valueAccess = Access.of(values);
        this.metrics = metrics;
    }

    /** How a deserializer gets its bytes. */
    private enum Access {
        /** As a copy, because it reads only arrays. */
        COPY,
        /** As a view of the round's array, which it does not keep. */
        VIEW,
        /** As a buffer with a copy, because the next round would overwrite a view that it kept. */
        BUFFER;

        static Access of(Deserializer<?> deserializer) {
            if (!Releases.isAtLeast(3, 6)) {
                return COPY;
            }
            Class<?> type = deserializer.getClass();
            try {
                Method method = type.getMethod("deserialize", String.class, Headers.class, ByteBuffer.class);
                if (method.getDeclaringClass() == Deserializer.class) {
                    return COPY;
                }
            } catch (NoSuchMethodException | LinkageError cannotBeInspected) {
                return BUFFER;
            }
            boolean isKafkas = type.getPackageName().equals(Deserializer.class.getPackageName());
            return isKafkas && type != ByteBufferDeserializer.class ? VIEW : BUFFER;
        }
    }

    /** Consecutive records of one partition. */
    private static final class Run {
        final PartitionState state;
        final int count;
        /** The size of the records in their batches, uncompressed. */
        final long sizeBytes;

        Run(Input in) {
            state = new PartitionState(in);
            count = in.int32();
            sizeBytes = in.int64();
        }
    }

    /** The records of a poll that are copied together. native/src/records.rs has the encoding. */
    private final class Round {
        /** It is at the records of the first of the {@code runs}. */
        final Input in;
        final boolean isLast;
        /** The runs that have not been read to their ends. */
        final Queue<Run> runs;
        private final Map<TopicPartition, OffsetAndMetadata> skipped;

        Round(Input in) {
            this.in = in;
            isLast = !in.flag();
            skipped = readSkipped(in);
            runs = new ArrayDeque<>(in.list(() -> new Run(in)));
        }

        /** The positions that the poll has advanced without a record, except in partitions whose records are given back. */
        Map<TopicPartition, OffsetAndMetadata> skipped() {
            runs.forEach(run -> skipped.remove(run.state.partition));
            return skipped;
        }
    }

    /**
     * As in Kafka, a deserializer's failure ends the poll, is thrown if no position has advanced, and the next poll tries again.
     * With {@code isHeld}, the records are given back, and the result is null unless another partition's position has advanced.
     */
    @SuppressWarnings("removal")
    ConsumerRecords<K, V> read(Input in, boolean isHeld) {
        int delivered = 0;
        try {
            Map<TopicPartition, List<ConsumerRecord<K, V>>> records = new HashMap<>();
            Map<TopicPartition, OffsetAndMetadata> nextOffsets = new HashMap<>();
            Round round = new Round(in);
            long bytes = 0;
            try {
                while (!isHeld) {
                    for (Run run = round.runs.peek(); run != null; run = round.runs.peek()) {
                        int count = run.count;
                        List<ConsumerRecord<K, V>> list = records.computeIfAbsent(run.state.partition, unused -> new ArrayList<>(count));
                        readRun(round.in, run, list);
                        metrics.recordRecords(run.state, count, run.sizeBytes);
                        nextOffsets.put(run.state.partition, after(list, run.state.position));
                        bytes += run.sizeBytes + (long) count * MemoryProbe.RECORD_OVERHEAD_BYTES;
                        round.runs.remove();
                    }
                    if (round.isLast) {
                        break;
                    }
                    round = new Round(session.nextRound());
                }
            } catch (RecordDeserializationException e) {
                records.values().removeIf(List::isEmpty);
                if (records.isEmpty() && round.skipped().isEmpty()) {
                    throw e;
                }
                records.forEach((partition, list) -> nextOffsets.put(partition, after(list, 0)));
            }
            nextOffsets.putAll(round.skipped());
            if (isHeld && nextOffsets.isEmpty()) {
                return null;
            }
            ConsumerRecords<K, V> result =
                Releases.isAtLeast(4, 0) ? new ConsumerRecords<>(records, nextOffsets) : new ConsumerRecords<>(records);
            delivered = result.count();
            MemoryProbe.active.delivered(this, bytes);
            return result;
        } finally {
            session.settle(delivered);
        }
    }

    /** The positions that have advanced past transaction markers, aborted records or offsets that compaction has removed. */
    private Map<TopicPartition, OffsetAndMetadata> readSkipped(Input in) {
        Map<TopicPartition, OffsetAndMetadata> positions = new HashMap<>();
        for (int left = in.int32(); left > 0; left--) {
            PartitionState state = new PartitionState(in);
            Optional<Integer> epoch = in.epoch();
            // A position that is being validated after a leader change is unknown.
            if (state.position >= 0) {
                positions.put(state.partition, new OffsetAndMetadata(state.position, epoch, ""));
                metrics.recordRecords(state, 0, 0);
            }
        }
        return positions;
    }

    /** The {@code position} may be further, past control records. */
    private OffsetAndMetadata after(List<ConsumerRecord<K, V>> records, long position) {
        ConsumerRecord<K, V> last = records.get(records.size() - 1);
        return new OffsetAndMetadata(Math.max(position, last.offset() + 1), last.leaderEpoch(), "");
    }

    private void readRun(Input in, Run run, List<ConsumerRecord<K, V>> records) {
        TopicPartition partition = run.state.partition;
        String topic = partition.topic();
        Optional<Integer> epoch = in.epoch();
        TimestampType type = in.flag() ? TimestampType.LOG_APPEND_TIME : TimestampType.CREATE_TIME;
        int pieceAt = 0;
        for (int left = run.count, leftInPiece = 0; left > 0; left--, leftInPiece--) {
            if (leftInPiece == 0) {
                leftInPiece = in.int32();
                pieceAt = in.skip(in.int32());
            }
            long offset = in.int64();
            long timestamp = in.int64();
            int keyAt = pieceAt + in.int32();
            int keySize = in.int32();
            int valueAt = pieceAt + in.int32();
            int valueSize = in.int32();
            Headers headers = new RecordHeaders();
            for (int headersLeft = in.int32(); headersLeft > 0; headersLeft--) {
                headers.add(new RecordHeader(in.text(pieceAt + in.int32(), in.int32()), in.copy(pieceAt + in.int32(), in.int32())));
            }
            boolean isKey = true;
            try {
                K key = deserialize(keys, keyAccess, topic, headers, in, keyAt, keySize);
                isKey = false;
                V value = deserialize(values, valueAccess, topic, headers, in, valueAt, valueSize);
                records.add(new ConsumerRecord<>(
                    topic, partition.partition(), offset, timestamp, type, keySize, valueSize, key, value, headers, epoch));
            } catch (RuntimeException e) {
                int count = run.count - left;
                metrics.recordConsumed(run.state, count, run.sizeBytes * count / run.count, System.currentTimeMillis());
                throw failure(isKey, partition, offset, timestamp, type, in.copy(keyAt, keySize), in.copy(valueAt, valueSize), headers, e);
            }
        }
    }

    private static <T> T deserialize(Deserializer<T> deserializer, Access access, String topic, Headers headers, Input in, int at,
            int size) {
        if (size < 0) {
            return null;
        }
        if (access == Access.COPY) {
            return deserializer.deserialize(topic, headers, in.copy(at, size));
        }
        return deserializer.deserialize(topic, headers, access == Access.VIEW ? in.view(at, size) : ByteBuffer.wrap(in.copy(at, size)));
    }

    @SuppressWarnings("deprecation")
    private static RecordDeserializationException failure(boolean isKey, TopicPartition partition, long offset, long timestamp,
            TimestampType type, byte[] key, byte[] value, Headers headers, RuntimeException cause) {
        String where = " for partition " + partition + " at offset " + offset
            + ". If needed, please seek past the record to continue consumption.";
        if (!Releases.isAtLeast(3, 8)) {
            return new RecordDeserializationException(partition, offset, "Error deserializing key/value" + where, cause);
        }
        DeserializationExceptionOrigin origin = isKey ? DeserializationExceptionOrigin.KEY : DeserializationExceptionOrigin.VALUE;
        return new RecordDeserializationException(origin, partition, offset, timestamp, type, key == null ? null : ByteBuffer.wrap(key),
            value == null ? null : ByteBuffer.wrap(value), headers, "Error deserializing " + origin + where, cause);
    }
}
