package weir.consumer;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;

/** Decodes a response of the native library. */
final class Input {
    private final byte[] array;
    private final ByteBuffer buffer;
    private int at;

    Input(byte[] array) {
        this.array = array;
        buffer = ByteBuffer.wrap(array);
    }

    int int8() {
        return array[at++];
    }

    boolean flag() {
        return int8() != 0;
    }

    int int32() {
        return buffer.getInt(skip(4));
    }

    long int64() {
        return buffer.getLong(skip(8));
    }

    Optional<Integer> epoch() {
        int epoch = int32();
        return epoch < 0 ? Optional.empty() : Optional.of(epoch);
    }

    /** A copy, or null. */
    byte[] bytes() {
        int size = int32();
        return copy(skip(size), size);
    }

    String string() {
        int size = int32();
        return text(skip(size), size);
    }

    String text(int start, int size) {
        return size < 0 ? null : new String(array, start, size, StandardCharsets.UTF_8);
    }

    <T> List<T> list(Supplier<T> read) {
        int count = int32();
        List<T> items = new ArrayList<>(count);
        for (int i = 0; i < count; i++) {
            items.add(read.get());
        }
        return items;
    }

    <K, V> Map<K, V> map(Supplier<K> key, Supplier<V> value) {
        Map<K, V> map = new HashMap<>();
        for (int left = int32(); left > 0; left--) {
            map.put(key.get(), value.get());
        }
        return map;
    }

    TopicPartition partition() {
        return new TopicPartition(string(), int32());
    }

    List<TopicPartition> partitions() {
        return list(this::partition);
    }

    Map<TopicPartition, OffsetAndMetadata> offsets() {
        return map(this::partition, () -> new OffsetAndMetadata(int64(), epoch(), string()));
    }

    /** Moves past {@code size} bytes, or none for null's size of -1, and returns where they start. */
    int skip(int size) {
        int start = at;
        at += Math.max(size, 0);
        return start;
    }

    byte[] copy(int start, int size) {
        return size < 0 ? null : Arrays.copyOfRange(array, start, start + size);
    }

    /** Not a copy: the next round of a poll overwrites it. */
    ByteBuffer view(int start, int size) {
        return ByteBuffer.wrap(array, start, size).slice();
    }
}
