import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.LinkedList;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** Causes an OutOfMemoryError in the way that its argument names. */
public class FullHeap {
    static final Queue<byte[]> uploads = new LinkedList<>();
    final Map<Integer, String> sessions = new HashMap<>();
    final ExecutorService workers = Executors.newSingleThreadExecutor();

    void remember(int number) {
        sessions.put(number, "user " + number);
    }

    void submit(CountDownLatch never, byte[] record) {
        workers.submit(() -> {
            never.await();
            return record.length;
        });
    }

    public static void main(String[] arguments) throws Exception {
        Thread.currentThread().setName("Thread-1 for canary");
        Files.readAllBytes(Path.of("/proc/self/status"));
        FullHeap application = new FullHeap();
        CountDownLatch never = new CountDownLatch(1);
        for (int number = 0; ; number++) {
            switch (arguments[0]) {
                case "queue" -> uploads.add(new byte[1000]);
                case "pages" -> uploads.add(new byte[1 << 20]);
                case "map" -> application.remember(number);
                case "executor" -> application.submit(never, new byte[1000]);
                default -> ByteBuffer.allocate(1 << 30);
            }
        }
    }
}
