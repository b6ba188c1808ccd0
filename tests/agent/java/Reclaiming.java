import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Paths;
import java.nio.file.StandardOpenOption;
import java.util.Arrays;
import java.util.Random;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.atomic.AtomicLong;
import weir.agent.Agent;

/** Frees the caches again and again, while short-lived platform and virtual threads check what they write and read. Arguments: seed, transfers. */
public final class Reclaiming {
    private static final int WRITERS = 4;
    private static final AtomicLong TRANSFERS = new AtomicLong();

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Random seeds = new Random(arguments[0].hashCode());
        ThreadFactory[] factories = {Executors.defaultThreadFactory(), virtualThreadsIfAny()};
        Thread[] writers = new Thread[WRITERS];
        int rounds = 0;
        for (; TRANSFERS.get() < Integer.parseInt(arguments[1]); rounds++) {
            for (int i = 0; i < WRITERS; i++) {
                if (writers[i] == null || !writers[i].isAlive()) {
                    String name = "data" + i;
                    Random random = new Random(seeds.nextLong());
                    writers[i] = factories[i % 2].newThread(() -> transfer(name, random));
                    writers[i].start();
                }
            }
            Agent.agentmain("", null);
        }
        for (Thread writer : writers) {
            writer.join();
        }
        System.out.println(TRANSFERS + " transfers are intact after " + rounds + " attaches");
    }

    private static ThreadFactory virtualThreadsIfAny() throws ReflectiveOperationException {
        try {
            return (ThreadFactory) Class.forName("java.lang.Thread$Builder").getMethod("factory").invoke(Thread.class.getMethod("ofVirtual").invoke(null));
        } catch (ClassNotFoundException e) {
            return Executors.defaultThreadFactory();
        }
    }

    private static void transfer(String name, Random random) {
        try (FileChannel file = FileChannel.open(Paths.get(name), StandardOpenOption.CREATE, StandardOpenOption.READ, StandardOpenOption.WRITE)) {
            // With a direct buffer in a gather, the JDK takes one temporary buffer for each of the others, so it is often within the cache.
            ByteBuffer direct = ByteBuffer.allocateDirect(1);
            for (int left = random.nextInt(500); left >= 0; left--) {
                int count = 1 + random.nextInt(200);
                int pieceBytes = 1 + random.nextInt(1 << random.nextInt(11));
                byte[] written = new byte[count * pieceBytes];
                Arrays.fill(written, (byte) random.nextInt());
                ByteBuffer[] pieces = new ByteBuffer[count + 1];
                Arrays.setAll(pieces, i -> i < count ? ByteBuffer.wrap(written, i * pieceBytes, pieceBytes) : direct.duplicate());
                file.position(0).write(pieces);
                ByteBuffer read = ByteBuffer.allocate(written.length);
                file.read(read, 0);
                if (!Arrays.equals(read.array(), written)) {
                    throw new AssertionError("a transfer of " + written.length + " bytes is corrupt");
                }
                TRANSFERS.incrementAndGet();
            }
        } catch (IOException e) {
            throw new AssertionError(e);
        }
    }
}
