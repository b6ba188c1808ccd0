package weir.consumer;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collection;
import java.util.Map;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;

/** Encodes a request to the native library. */
final class Output {
    private ByteBuffer buffer = ByteBuffer.allocate(128);

    Output(String operation) {
        string(operation);
    }

    Output flag(boolean value) {
        reserve(1).put((byte) (value ? 1 : 0));
        return this;
    }

    Output int32(int value) {
        reserve(4).putInt(value);
        return this;
    }

    Output int64(long value) {
        reserve(8).putLong(value);
        return this;
    }

    Output timeout(Duration timeout) {
        return int64(Deadline.nanos(timeout));
    }

    Output bytes(ByteBuffer value) {
        int32(value.remaining()).reserve(value.remaining()).put(value.duplicate());
        return this;
    }

    Output string(String value) {
        return bytes(ByteBuffer.wrap(value.getBytes(StandardCharsets.UTF_8)));
    }

    <T> Output list(Collection<T> items, Consumer<T> write) {
        int32(items.size());
        items.forEach(write);
        return this;
    }

    Output strings(Collection<String> items) {
        return list(items, this::string);
    }

    Output partition(TopicPartition partition) {
        return string(partition.topic()).int32(partition.partition());
    }

    Output partitions(Collection<TopicPartition> partitions) {
        return list(partitions, this::partition);
    }

    Output offsets(Map<TopicPartition, OffsetAndMetadata> offsets) {
        return list(offsets.entrySet(), entry -> {
            OffsetAndMetadata offset = entry.getValue();
            partition(entry.getKey()).int64(offset.offset()).int32(offset.leaderEpoch().orElse(-1)).string(offset.metadata());
        });
    }

    byte[] toArray() {
        return Arrays.copyOf(buffer.array(), buffer.position());
    }

    private ByteBuffer reserve(int size) {
        if (buffer.remaining() < size) {
            buffer = ByteBuffer.allocate(2 * buffer.capacity() + size).put(buffer.flip());
        }
        return buffer;
    }
}
