import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Runs a service of weirtest/applications.py on the consumers of {@link Generated}, and prints its figures as JSON. Its further words are
 * `target=` and `target_pid=` for the producers' broker, and `samples=` to measure the live heap.
 */
public final class Service {
    private static final int BURSTS = 2;
    /** A parsed record consists of arrays of this size, with their headers and references. */
    private static final int FIELD_BYTES = 500;
    private static final int LINK_BYTES = 24;
    private static final Object CALLBACK_LOCK = new Object();
    private static final Deque<byte[][]> KEPT = new ArrayDeque<>();
    private static final List<KafkaProducer<byte[], byte[]>> PRODUCERS = new ArrayList<>();
    private static final AtomicLong FAILED_SENDS = new AtomicLong();
    private static String keeping;
    private static int parsedBytes;
    private static long keptRecords;
    private static long liveBytes;
    private static Link chain;

    /** A collector follows these one at a time. */
    private static final class Link {
        Link next;
    }

    public static void main(String[] args) throws Exception {
        Generated.prepare(args);
        keeping = word("keeping");
        parsedBytes = Generated.number("record_bytes") * Generated.number("growth");
        keptRecords = (Long.parseLong(word("kept_bytes")) - Generated.number("linked_bytes")) / parsedBytes;
        link(Generated.number("linked_bytes") / LINK_BYTES);
        while (PRODUCERS.size() < Generated.number("producers")) {
            PRODUCERS.add(producer());
        }
        if (keeping.equals("cache") || keeping.equals("window")) {
            load();
        }
        long goal = Generated.number("goal");
        Generated.nextSampleRecords = Long.MAX_VALUE;
        Generated.start(Service::process);
        awaitRecords(1);
        if (keeping.equals("late_cache")) {
            load();
        }
        awaitRecords(goal / (BURSTS + 1));
        long startNanos = Generated.now();
        long earlierRecords = Generated.RECORDS.get();
        long earlierPolls = Generated.POLLS.get();
        for (int burst = 1; burst <= BURSTS; burst++) {
            awaitRecords(goal * burst / (BURSTS + 1));
            burst();
        }
        awaitRecords(goal);
        System.out.printf("{\"ms\": %d, \"records\": %d, \"polls\": %d, \"withheld_polls\": %d, \"failed_sends\": %d, \"live_bytes\": %d, "
            + "\"held_ms\": %d, \"forced_ms\": %d}%n", (Generated.now() - startNanos) / 1_000_000,
            Generated.RECORDS.get() - earlierRecords, Generated.POLLS.get() - earlierPolls, Generated.WITHHELD_POLLS.get(),
            FAILED_SENDS.get(), liveBytes, Generated.agent("GuardHeldMs"), Generated.agent("ForcedCollectionMs"));
        Runtime.getRuntime().halt(0);
    }

    private static String word(String name) {
        return Generated.WORDS.get(name);
    }

    /** A consumer that the agent holds may never get its records, and the run has failed anyway. */
    private static void awaitRecords(long records) throws InterruptedException {
        while (Generated.RECORDS.get() < records && Generated.WITHHELD_POLLS.get() == 0) {
            Thread.sleep(5);
        }
    }

    private static void link(int count) {
        Link[] links = new Link[count];
        Arrays.setAll(links, it -> new Link());
        Collections.shuffle(Arrays.asList(links), new Random(Generated.number("seed")));
        for (Link link : links) {
            link.next = chain;
            chain = link;
        }
    }

    private static void load() {
        while (KEPT.size() < keptRecords) {
            KEPT.add(parse(new byte[0]));
        }
    }

    private static byte[][] parse(byte[] value) {
        byte[][] fields = new byte[parsedBytes / FIELD_BYTES][];
        Arrays.setAll(fields, it -> Arrays.copyOf(value, FIELD_BYTES - 28));
        return fields;
    }

    private static void process(byte[] value) {
        byte[][] parsed = parse(value);
        if (keeping.equals("window") || keeping.equals("batch")) {
            synchronized (KEPT) {
                KEPT.add(parsed);
                if (KEPT.size() > keptRecords && keeping.equals("window")) {
                    KEPT.remove();
                } else if (KEPT.size() > keptRecords) {
                    KEPT.clear();
                }
            }
        }
    }

    private static KafkaProducer<byte[], byte[]> producer() {
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", word("target"));
        settings.put("acks", word("acks"));
        settings.put("max.block.ms", word("max_block_ms"));
        settings.put("compression.type", word("sent_codec"));
        settings.put("buffer.memory", 128L << 20);
        KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        while (true) {
            try {
                producer.partitionsFor(word("topic"));
                return producer;
            } catch (TimeoutException e) {
                // The metadata can take longer than max.block.ms.
            }
        }
    }

    private static void burst() throws Exception {
        if (word("obstacle").equals("lock")) {
            synchronized (CALLBACK_LOCK) {
                sendAndSample();
            }
        } else {
            signalTarget("STOP");
            sendAndSample();
            signalTarget("CONT");
        }
        PRODUCERS.forEach(KafkaProducer::flush);
    }

    private static void signalTarget(String signal) throws Exception {
        if (new ProcessBuilder("sh", "-c", "kill -" + signal + " " + word("target_pid")).start().waitFor() != 0) {
            throw new AssertionError("cannot signal the producers' broker");
        }
    }

    private static void sendAndSample() throws Exception {
        boolean callbacksKeep = Boolean.parseBoolean(word("callbacks_keep"));
        byte[] head = new byte[Generated.number("sent_bytes") / 4];
        for (int index = 0; index < Generated.number("burst_records") && FAILED_SENDS.get() == 0; index++) {
            ThreadLocalRandom.current().nextBytes(head);
            byte[] value = Arrays.copyOf(head, 4 * head.length);
            byte[] kept = callbacksKeep ? value : null;
            PRODUCERS.get(index % PRODUCERS.size()).send(new ProducerRecord<>(word("topic"), value), (metadata, failure) -> {
                synchronized (CALLBACK_LOCK) {
                    if (failure != null) {
                        FAILED_SENDS.incrementAndGet();
                        System.err.println(failure + (kept == null ? "" : " for " + kept.length + " bytes"));
                    }
                }
            });
        }
        if (Boolean.parseBoolean(word("samples"))) {
            long heapBytes = Generated.sample(0).get(0);
            // A batch is rarely complete at this moment.
            synchronized (KEPT) {
                liveBytes = Math.max(liveBytes, heapBytes + (keptRecords - KEPT.size()) * parsedBytes);
            }
        }
    }
}
