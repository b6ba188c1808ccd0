import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;
import java.util.zip.Deflater;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.processor.api.*;
import org.apache.kafka.streams.processor.api.Record;
import org.apache.kafka.streams.state.*;
import org.rocksdb.*;

/** Clients that need much memory. Arguments: MODE TOPIC COUNT BYTES KEY=VALUE...; prints "done" if it gets through. */
public class Workload {
    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        for (int index = 4; index < arguments.length; index++) {
            String[] pair = arguments[index].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        String topic = arguments[1];
        int count = Integer.parseInt(arguments[2]);
        byte[] value = new byte[Integer.parseInt(arguments[3])];
        new Random(1).nextBytes(value);
        try {
            switch (arguments[0]) {
                case "produce" -> produce(settings, topic, count, value);
                case "consume" -> consume(settings, topic, count);
                case "listen" -> listen(settings, topic, count);
                case "compress" -> compress(count, value);
                case "churn" -> churn(count, value);
                default -> fillStores(settings, topic, count, value);
            }
            System.out.println("done");
        } catch (Throwable error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(0);
    }

    static void produce(Properties settings, String topic, int count, byte[] value) throws Exception {
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        for (int index = 0; index < count; index++) {
            producer.send(new ProducerRecord<>(topic, 0, null, value)).get();
        }
    }

    static void consume(Properties settings, String topic, int count) {
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(List.of(new TopicPartition(topic, 0)));
        while (count > 0) {
            count -= consumer.poll(Duration.ofSeconds(1)).count();
        }
    }

    /** Six consumers read the topic, each in a thread of its own. */
    static void listen(Properties settings, String topic, int count) throws Exception {
        Callable<Object> listener = Executors.callable(() -> consume(settings, topic, count));
        for (var result : Executors.newFixedThreadPool(6).invokeAll(Collections.nCopies(6, listener))) {
            result.get();
        }
    }

    /** Lets the test capture the process before its container is full. */
    static void pauseIf(boolean isDue) {
        try {
            if (isDue) {
                System.out.println("paused");
                System.in.read();
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Each session keeps its Deflater, which it ends only with -Dend=true. */
    static void compress(int count, byte[] value) {
        List<Deflater> sessions = new ArrayList<>();
        byte[] output = new byte[2 * value.length];
        while (sessions.size() < count) {
            Deflater deflater = new Deflater();
            sessions.add(deflater);
            deflater.setInput(value);
            deflater.deflate(output);
            if (Boolean.getBoolean("end")) {
                deflater.end();
            }
            pauseIf(sessions.size() == count / 4);
        }
    }

    /** Keeps `count` values alive and replaces them, so that the garbage touches the whole heap. */
    static void churn(int count, byte[] value) {
        byte[][] live = new byte[count][];
        for (int index = 0; index < 10 * count; index++) {
            live[index % count] = value.clone();
            pauseIf(index == count);
        }
    }

    /** On the first record, writes 14 MiB to each of `count` stores: just too little for a write buffer to be flushed. */
    static void fillStores(Properties settings, String topic, int count, byte[] value) throws Exception {
        CountDownLatch filled = new CountDownLatch(1);
        Topology topology = new Topology().addSource("in", new ByteArrayDeserializer(), new ByteArrayDeserializer(), topic);
        topology.addProcessor("fill", () -> new ContextualProcessor<byte[], byte[], Void, Void>() {
            @Override
            public void process(Record<byte[], byte[]> record) {
                for (int key = 0; key < (14 << 20) / value.length && filled.getCount() > 0; key++) {
                    pauseIf(key == (4 << 20) / value.length);
                    for (int store = 0; store < count; store++) {
                        KeyValueStore<Integer, byte[]> values = context().getStateStore("store-" + store);
                        values.put(key, value);
                        // About 16 MB/s. A write buffer manager only starts flushes, so a burst would outrun it.
                        LockSupport.parkNanos(4_000_000);
                    }
                }
                filled.countDown();
            }
        }, "in");
        for (int store = 0; store < count; store++) {
            var supplier = Stores.persistentKeyValueStore("store-" + store);
            topology.addStateStore(
                    Stores.keyValueStoreBuilder(supplier, Serdes.Integer(), Serdes.ByteArray()).withLoggingDisabled(), "fill");
        }
        new KafkaStreams(topology, settings).start();
        filled.await();
    }

    /** One cache and one write buffer manager of -Dbound bytes for all stores. */
    public static class Bounded implements RocksDBConfigSetter {
        static {
            RocksDB.loadLibrary();
        }

        static final long BYTES = Long.getLong("bound");
        static final Cache CACHE = new LRUCache(BYTES);
        static final WriteBufferManager BUFFERS = new WriteBufferManager(BYTES, CACHE);

        @Override
        public void setConfig(String store, Options options, Map<String, Object> settings) {
            BlockBasedTableConfig table = (BlockBasedTableConfig) options.tableFormatConfig();
            options.setTableFormatConfig(table.setBlockCache(CACHE));
            options.setWriteBufferManager(BUFFERS);
        }

        @Override
        public void close(String store, Options options) {}
    }
}
