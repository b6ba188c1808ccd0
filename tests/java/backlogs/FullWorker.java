import java.util.ArrayList;
import java.util.List;
import org.apache.kafka.connect.cli.ConnectDistributed;

/** A distributed Connect worker beside a cache. The arguments are the worker's file, and the percentage of the heap that the cache fills. */
public final class FullWorker {
    private static final int ENTRY_BYTES = 4000;
    private static final List<byte[]> CACHE = new ArrayList<>();

    public static void main(String[] arguments) {
        while (CACHE.size() < Runtime.getRuntime().maxMemory() / 100 * Integer.parseInt(arguments[1]) / ENTRY_BYTES) {
            CACHE.add(new byte[ENTRY_BYTES - 16]);
        }
        ConnectDistributed.main(new String[] {arguments[0]});
    }
}
