package weir.consumer;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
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
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.Deserializer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Deserializes the records of a poll. A partition's position never stays past a record that the application did not get. */
final class RecordReader<K, V> {
    private final Session session;
    private final Deserializer<K> keys;
    private final Deserializer<V> values;
    private final ConsumerMetrics metrics;

    RecordReader(Session session, Deserializer<K> keys, Deserializer<V> values, ConsumerMetrics metrics) {
        this.session = session;
        this.keys = keys;
        this.values = values;
        this.metrics = metrics;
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

    /** As in Kafka, a deserializer's failure ends the poll, is thrown if no record precedes it, and the next poll tries again. */
    @SuppressWarnings("removal")
    ConsumerRecords<K, V> read(Input in) {
        int delivered = 0;
        try {
            Map<TopicPartition, List<ConsumerRecord<K, V>>> records = new HashMap<>();
            Map<TopicPartition, OffsetAndMetadata> nextOffsets = new HashMap<>();
            try {
                for (Run run : in.list(() -> new Run(in))) {
                    List<ConsumerRecord<K, V>> list = records.computeIfAbsent(run.state.partition, unused -> new ArrayList<>(run.count));
                    readRun(in, run, list);
                    metrics.recordRecords(run.state, run.count, run.sizeBytes);
                    nextOffsets.put(run.state.partition, after(list, run.state.position));
                }
            } catch (RecordDeserializationException e) {
                records.values().removeIf(List::isEmpty);
                if (records.isEmpty()) {
                    throw e;
                }
                records.forEach((partition, list) -> nextOffsets.put(partition, after(list, 0)));
            }
            ConsumerRecords<K, V> result =
                Releases.isAtLeast(4, 0) ? new ConsumerRecords<>(records, nextOffsets) : new ConsumerRecords<>(records);
            delivered = result.count();
            return result;
        } finally {
            session.settle(delivered);
        }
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
        for (int left = run.count; left > 0; left--) {
            long offset = in.int64();
            long timestamp = in.int64();
            int keySize = in.int32();
            int keyAt = in.skip(keySize);
            int valueSize = in.int32();
            int valueAt = in.skip(valueSize);
            Headers headers = new RecordHeaders();
            for (int headersLeft = in.int32(); headersLeft > 0; headersLeft--) {
                headers.add(new RecordHeader(in.string(), in.bytes()));
            }
            boolean isKey = true;
            try {
                K key = deserialize(keys, topic, headers, in, keyAt, keySize);
                isKey = false;
                V value = deserialize(values, topic, headers, in, valueAt, valueSize);
                records.add(new ConsumerRecord<>(
                    topic, partition.partition(), offset, timestamp, type, keySize, valueSize, key, value, headers, epoch));
            } catch (RuntimeException e) {
                int count = run.count - left;
                metrics.recordConsumed(run.state, count, run.sizeBytes * count / run.count, System.currentTimeMillis());
                throw failure(isKey, partition, offset, timestamp, type, in.copy(keyAt, keySize), in.copy(valueAt, valueSize), headers, e);
            }
        }
    }

    @SuppressWarnings("unchecked")
    private static <T> T deserialize(Deserializer<T> deserializer, String topic, Headers headers, Input in, int at, int size) {
        if (size < 0) {
            return null;
        }
        Class<?> type = deserializer.getClass();
        if (type == ByteArrayDeserializer.class) {
            return (T) in.copy(at, size);
        }
        if (!Releases.isAtLeast(3, 6)) {
            return deserializer.deserialize(topic, headers, in.copy(at, size));
        }
        // Any other class might keep the buffer.
        ByteBuffer bytes = type == StringDeserializer.class ? in.view(at, size).slice() : ByteBuffer.wrap(in.copy(at, size));
        return deserializer.deserialize(topic, headers, bytes);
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
