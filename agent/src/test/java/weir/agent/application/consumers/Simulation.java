package weir.agent.application.consumers;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.IntStream;

/**
 * Runs applications on {@link Model}s, with and without the soft limit. The first argument is `invariants`, or `ratios` to check those as
 * well. Each further one is a line of weirtest/applications.py.
 */
final class Simulation {
    static final int LIMIT = 32 << 20;
    private static final int DURATION_MS = 8000;
    /** A consumer's first fetch is small, so its first backlog takes another round trip and the wait for the next poll. */
    private static final int FIRST_FETCH_MS = 4;
    /** A thread polls again after this time if it got nothing. */
    private static final int IDLE_MICROS = 2000;
    /** A thread copies records at 200 MB/s. */
    private static final int BYTES_PER_MICRO = 200;
    /** All consumers share 10 Gbit/s. That limits their sustained rate: an idle network saves up its capacity for a burst. */
    private static final int NETWORK_BYTES_PER_MICRO = 1250;
    private static final int BURST_MS = 100;

    final int partitions;
    final int brokers;
    final int batchRecords;
    final int recordBytes;
    final int pollRecords;
    final int decompressorBytes;
    final boolean isKafka4;
    final int[] roundTripMs;
    final Shares shares;
    final List<Model> models = new ArrayList<>();
    /** Whether a response has the records of only one partition, as from the remote store of Kafka 3.9. */
    boolean isRemote;
    /** With the pattern `sticking`, each of these first partitions is paused for ever after its next records. */
    int stuckPartitions;
    long nowMs;
    long peakBytes;
    long adviceMib;

    private final Map<String, String> words = new HashMap<>();
    private final String pattern;
    private final int hotPartitions;
    private final long hotRecords;
    private final int[] batchSizes;
    private final long[] records;
    private final long[][] busyUntilMicros;
    private long elapsedMs;
    private long networkBusyUntilMicros = Long.MIN_VALUE;
    /** The idling consumers that have processed their backlog. */
    private int finished;

    /** A limit of 0 is the stock consumer. A later word of the description replaces an earlier one. */
    Simulation(String description, long limitBytes) {
        Arrays.stream(description.split(" ")).map(it -> it.split("=")).forEach(it -> words.put(it[0], it[1]));
        pattern = words.get("pattern");
        partitions = number("partitions");
        hotPartitions = number("hot_partitions");
        brokers = number("brokers");
        batchRecords = number("batch_records");
        recordBytes = number("record_bytes");
        pollRecords = number("poll_records");
        hotRecords = pattern.equals("idling") ? number("backlog_batches") * batchRecords : Long.MAX_VALUE;
        boolean isCompressed = !words.get("codec").equals("none");
        decompressorBytes = isCompressed ? 144 << 10 : 0;
        Random random = new Random(Long.parseLong(words.get("seed")));
        batchSizes = random.ints(101, isCompressed ? 70 : 100, 101).map(it -> batchRecords * recordBytes / number("ratio") * it / 100).toArray();
        isKafka4 = random.nextBoolean();
        roundTripMs = random.ints(brokers, 1, 3).toArray();
        // System.nanoTime has no fixed origin.
        nowMs = random.nextInt();
        shares = limitBytes == 0 ? null : new Shares(limitBytes);
        IntStream.range(0, number("consumers")).forEach(it -> models.add(new Model(this, shares)));
        records = new long[models.size()];
        busyUntilMicros = new long[models.size()][partitions];
        Arrays.stream(busyUntilMicros).forEach(it -> Arrays.fill(it, Long.MIN_VALUE));
    }

    public static void main(String[] arguments) {
        boolean checksRatios = !arguments[0].equals("invariants");
        String[] descriptions = Arrays.copyOfRange(arguments, 1, arguments.length);
        List<String> failures = new ArrayList<>();
        for (String description : descriptions) {
            Simulation stock = new Simulation(description, 0).run(DURATION_MS);
            Simulation soft = new Simulation(description, LIMIT).run(DURATION_MS);
            double heap = (double) soft.peakBytes / LIMIT;
            double progress = (double) soft.records() / stock.records();
            double speed = progress * stock.elapsedMs / (soft.elapsedMs - soft.finished * FIRST_FETCH_MS);
            double least = (soft.leastRecords() + 1.0) / (stock.leastRecords() + 1);
            double received = soft.receivedBytes() / Math.max(1, progress) / stock.receivedBytes();
            boolean isStuck = soft.records() == 0 || soft.leastRecords() == 0 && stock.leastRecords() > 0;
            boolean missesRatio = soft.adviceMib > 0 || speed < (stock.peakBytes <= LIMIT / 2 ? 0.97 : 0.8) || least < 0.5 || received > 1.25;
            if (heap > 1.5 || isStuck || checksRatios && missesRatio) {
                failures.add(String.format("heap %.2f, advice %d, speed %.2f, least %.2f, received %.2f, Kafka 4 %b: %s",
                    heap, soft.adviceMib, speed, least, received, soft.isKafka4, description));
            }
        }
        assert failures.isEmpty() : "\n" + String.join("\n", failures);
        System.out.println("proved: " + descriptions.length + " generated applications keep the limit, and "
            + (checksRatios ? "are served as without it" : "read every partition if they do so without it"));
    }

    long endOffset(int partition) {
        return partition < hotPartitions ? hotRecords : batchRecords;
    }

    int batchBytes(int partition, long batch) {
        return batchSizes[(int) ((31 * partition + batch) % batchSizes.length)];
    }

    /** Sends a response after the earlier ones, and returns the millisecond in which it has been sent. */
    long transfer(int bytes) {
        networkBusyUntilMicros = Math.max(networkBusyUntilMicros, 1000 * (nowMs - BURST_MS)) + bytes / NETWORK_BYTES_PER_MICRO;
        return Math.max(nowMs, Math.floorDiv(networkBusyUntilMicros, 1000));
    }

    long records() {
        return Arrays.stream(records).sum();
    }

    Simulation run(long durationMs) {
        int threads = Math.min(number("threads"), models.size());
        long[] nextMicros = new long[threads];
        Arrays.fill(nextMicros, 1000 * nowMs);
        for (long endMs = nowMs + durationMs; nowMs < endMs; nowMs++, elapsedMs++) {
            for (int thread = 0; thread < threads; thread++) {
                while (nextMicros[thread] <= 1000 * nowMs) {
                    long micros = 0;
                    for (int index = thread; index < models.size(); index += threads) {
                        micros += step(index);
                    }
                    nextMicros[thread] += micros > 0 ? micros : IDLE_MICROS;
                }
            }
            if (nowMs % 7 == 0) {
                peakBytes = Math.max(peakBytes, models.stream().mapToLong(Model::heapBytes).sum());
                adviceMib = Math.max(adviceMib, shares == null ? 0 : shares.takeAdviceMib());
            }
            if (pattern.equals("idling") && finished == models.size()) {
                break;
            }
        }
        return this;
    }

    /** Polls one consumer, and returns the microseconds for which its thread is busy. */
    private long step(int index) {
        if (pattern.equals("idling") && index > finished) {
            return 0;
        }
        if (pattern.equals("idling") && index == finished && records[index] == IntStream.range(0, partitions).mapToLong(this::endOffset).sum()) {
            finished++;
        }
        Model model = models.get(index);
        int[] counts = model.poll();
        long count = 0;
        long recordMicros = 1000L * number("poll_ms") / pollRecords;
        boolean hasWorkers = pattern.equals("workers");
        long aheadOffset = pattern.equals("aligned") ? Arrays.stream(model.offsets, 0, hotPartitions).min().getAsLong() + pollRecords : Long.MAX_VALUE;
        for (int partition = 0; partition < partitions; partition++) {
            count += counts[partition];
            if (hasWorkers && counts[partition] > 0) {
                busyUntilMicros[index][partition] = 1000 * nowMs + counts[partition] * recordMicros;
            }
            if (pattern.equals("sticking") && counts[partition] > 0 && partition < stuckPartitions) {
                busyUntilMicros[index][partition] = Long.MAX_VALUE;
            }
            model.paused[partition] = busyUntilMicros[index][partition] > 1000 * nowMs || model.offsets[partition] > aheadOffset;
        }
        records[index] += count;
        int periodRecords = number("period_polls") * pollRecords;
        boolean isPeriodOver = records[index] % periodRecords < count;
        if (isPeriodOver && pattern.equals("seeking")) {
            int partition = (int) (records[index] / periodRecords % hotPartitions);
            model.offsets[partition] = Math.max(0, model.offsets[partition] - pollRecords);
        } else if (isPeriodOver && pattern.equals("restarting")) {
            model.close();
        }
        return count * (recordBytes / BYTES_PER_MICRO + (hasWorkers ? 0 : recordMicros));
    }

    private long leastRecords() {
        return IntStream.range(0, hotPartitions).mapToLong(it -> models.stream().mapToLong(model -> model.offsets[it]).sum()).min().getAsLong();
    }

    private long receivedBytes() {
        return models.stream().mapToLong(model -> model.receivedBytes).sum();
    }

    private int number(String name) {
        return Integer.parseInt(words.get(name));
    }
}
