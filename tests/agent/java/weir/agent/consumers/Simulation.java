package weir.agent.consumers;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Random;
import java.util.stream.IntStream;

/** Drives the soft limit's policy with models of consumers that fetch whenever it allows. Arguments: SEED ROUNDS. */
public final class Simulation {
    private static final int MIB = 1 << 20;
    private static final int LIMIT = 32 * MIB;
    private static final int MAX_BYTES = 50 * MIB;
    private static final int STEP_MS = 100;

    private final Shares shares = new Shares(LIMIT);
    private final List<Model> models = new ArrayList<>();
    private final Random random;
    private long nowMs;
    private long peakBytes;

    private Simulation(Random random) {
        this.random = random;
        // System.nanoTime has no fixed origin.
        nowMs = random.nextInt();
    }

    public static void main(String[] arguments) {
        Random random = new Random(Long.parseLong(arguments[0]));
        for (int i = 0; i < Integer.parseInt(arguments[1]); i++) {
            new Simulation(random).backlog();
            new Simulation(random).neighbours();
        }
        System.out.println("proved: fast and slow consumers of up to 5 brokers all progress within 1.5 times the limit");
        System.out.println("proved: idle, closed, paused and leaked consumers leave a busy one large fetches");
    }

    private void backlog() {
        int brokers = 1 + random.nextInt(5);
        int slowestMs = 1 << random.nextInt(15);
        for (int count = 1 + random.nextInt(50); count > 0; count--) {
            Model model = add(brokers, Long.MAX_VALUE);
            model.pauseMs = random.nextInt(slowestMs);
            model.pollBytes = 64 << 10 << random.nextInt(8);
            model.minBytes = random.nextBoolean() ? 1 : random.nextInt(MAX_BYTES);
        }
        run(60_000);
        models.forEach(model -> model.readBytes = 0);
        run(60_000);
        assert peakBytes <= 1.5 * LIMIT : peakBytes;
        assert models.stream().allMatch(model -> model.readBytes > 0);
    }

    private void neighbours() {
        IntStream.range(0, 49).forEach(i -> add(1 + random.nextInt(3), 0));
        Model busy = add(1, Long.MAX_VALUE);
        run(6000);
        assert busy.sizeBytes > 0.45 * LIMIT : busy.sizeBytes;

        List<Model> others = new ArrayList<>();
        IntStream.range(0, 15).forEach(i -> others.add(add(1, Long.MAX_VALUE)));
        run(5000);
        assert busy.sizeBytes <= LIMIT / 2 / 16 : busy.sizeBytes;
        boolean closes = random.nextBoolean();
        for (Model other : others) {
            other.isPaused = true;
            if (closes) {
                shares.close(other);
            }
            if (closes || random.nextBoolean()) {
                models.remove(other);
            }
        }
        run(closes ? 2500 : Shares.STALL_MS + 2500);
        assert busy.sizeBytes >= (closes ? 0.45 * LIMIT : LIMIT / 8) : busy.sizeBytes;
        // This also keeps the leaked consumers from being collected.
        assert shares.consumers() == 50 + (closes ? 0 : others.size());
    }

    private Model add(int brokers, long backlogBytes) {
        models.add(new Model(brokers, backlogBytes));
        return models.get(models.size() - 1);
    }

    private void run(long durationMs) {
        for (long endMs = nowMs + durationMs; nowMs < endMs; nowMs += STEP_MS) {
            models.forEach(Model::step);
            peakBytes = Math.max(peakBytes, models.stream().mapToLong(model -> model.heldBytes).sum());
        }
    }

    private final class Model {
        final int batchBytes = 1 + random.nextInt(32 << 10);
        final long backlogBytes;
        final long[] inFlightBytes;
        final long[] arrivalMs;
        /** The size of each response and its unread bytes. The first stays until another is read. */
        final Deque<long[]> responses = new ArrayDeque<>();
        long nextPollMs = nowMs + random.nextInt(500);
        int pauseMs;
        int pollBytes = MAX_BYTES;
        int minBytes = 1;
        boolean isPaused;
        long heldBytes;
        long readBytes;
        int sizeBytes;

        Model(int brokers, long backlogBytes) {
            this.backlogBytes = backlogBytes;
            inFlightBytes = IntStream.range(0, brokers).mapToLong(it -> -1).toArray();
            arrivalMs = new long[brokers];
        }

        void step() {
            for (int broker = 0; broker < arrivalMs.length; broker++) {
                if (inFlightBytes[broker] >= 0 && nowMs >= arrivalMs[broker]) {
                    shares.receive(this, broker, inFlightBytes[broker]);
                    responses.add(new long[] {inFlightBytes[broker], inFlightBytes[broker]});
                    heldBytes += inFlightBytes[broker];
                    inFlightBytes[broker] = -1;
                }
            }
            if (nowMs >= nextPollMs) {
                nextPollMs = nowMs + pauseMs;
                read();
                boolean mustRead = shares.hold(this, heldBytes) && responses.stream().anyMatch(it -> it[1] > 0);
                IntStream.range(0, isPaused || mustRead ? 0 : arrivalMs.length).filter(it -> inFlightBytes[it] < 0).forEach(this::fetch);
            }
        }

        private void read() {
            for (long rest = isPaused ? 0 : pollBytes; rest > 0 && !responses.isEmpty();) {
                long bytes = Math.min(rest, responses.peek()[1]);
                responses.peek()[1] -= bytes;
                readBytes += bytes;
                rest -= bytes;
                if (rest > 0 && responses.size() == 1) {
                    return;
                } else if (rest > 0) {
                    heldBytes -= responses.remove()[0];
                }
            }
        }

        private void fetch(int broker) {
            sizeBytes = shares.request(this, broker, minBytes, MAX_BYTES, nowMs);
            long bytes = Math.min(backlogBytes, Math.max(1, sizeBytes / batchBytes) * batchBytes);
            assert sizeBytes >= Shares.MIN_FETCH_BYTES && sizeBytes <= LIMIT / 2 : sizeBytes;
            assert backlogBytes == 0 || bytes >= Shares.minBytes(minBytes, MAX_BYTES, sizeBytes) : "the broker would wait";
            inFlightBytes[broker] = bytes;
            arrivalMs[broker] = nowMs + (bytes == 0 ? 500 : random.nextInt(3 * STEP_MS));
        }
    }
}
