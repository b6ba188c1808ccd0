import com.sun.management.HotSpotDiagnosticMXBean;
import java.io.FileOutputStream;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;

/** Holds 28 MiB of direct memory in a field and 3 MiB in the main thread's cache, then dumps its heap. Java 8. */
public class PagePool {
    static final ByteBuffer[] PAGES = new ByteBuffer[14];

    public static void main(String[] arguments) throws Exception {
        java.util.Arrays.setAll(PAGES, index -> ByteBuffer.allocateDirect(2 << 20));
        try (FileChannel file = new FileOutputStream("data").getChannel()) {
            file.write(ByteBuffer.allocate(3 << 20));
        }
        ManagementFactory.getPlatformMXBean(HotSpotDiagnosticMXBean.class).dumpHeap("heap.hprof", true);
    }
}
