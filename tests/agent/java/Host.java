import java.io.BufferedReader;
import java.io.File;
import java.io.InputStreamReader;
import java.lang.management.BufferPoolMXBean;
import java.lang.management.ManagementFactory;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.Pipe;
import java.nio.file.OpenOption;
import java.nio.file.Paths;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import javax.management.ObjectName;
import org.apache.kafka.Log;

/** An application to attach to. It responds to each line of its input with one line. */
public final class Host {
    private static final List<ClassLoader> LOADERS = new ArrayList<>();

    public static void main(String[] arguments) throws Exception {
        FileChannel file = FileChannel.open(Paths.get(Log.SEGMENT), StandardOpenOption.CREATE, StandardOpenOption.READ, StandardOpenOption.WRITE);
        Pipe pipe = Pipe.open();
        Map<String, ExecutorService> threads = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        Future<String> blocked = null;
        for (String line; (line = input.readLine()) != null;) {
            String[] words = line.split(" ");
            ExecutorService thread = threads.computeIfAbsent(words[1], name -> Executors.newSingleThreadExecutor(it -> new Thread(it, name)));
            ByteBuffer[] buffers = Arrays.stream(words).skip(2).map(it -> ByteBuffer.allocate(Integer.parseInt(it))).toArray(ByteBuffer[]::new);
            Object response = "";
            try {
                if (words[0].equals("write")) {
                    response = thread.submit(() -> Log.write(file.position(0), buffers, 0, buffers.length)).get();
                } else if (words[0].equals("overwrite")) {
                    response = thread.submit(() -> file.write(buffers[0], 0)).get();
                } else if (words[0].equals("read")) {
                    response = thread.submit(() -> file.read(buffers[0], 0)).get();
                } else if (words[0].equals("APPEND") || words[0].equals("DIRECT")) {
                    Class<?> options = words[0].equals("APPEND") ? StandardOpenOption.class : Class.forName("com.sun.nio.file.ExtendedOpenOption");
                    OpenOption option = (OpenOption) options.getField(words[0]).get(null);
                    try (FileChannel unsplit = FileChannel.open(Paths.get("data"), StandardOpenOption.CREATE, StandardOpenOption.WRITE, option)) {
                        response = thread.submit(() -> buffers.length == 1 ? unsplit.write(buffers[0]) : unsplit.write(buffers)).get();
                    }
                } else if (words[0].equals("allocate")) {
                    response = thread.submit(() -> ByteBuffer.allocateDirect(buffers[0].capacity()).capacity()).get();
                } else if (words[0].equals("block")) {
                    blocked = thread.submit(() -> new String(buffers[0].array(), 0, pipe.source().read(buffers[0])));
                } else if (words[0].equals("stall")) {
                    // Until the next line, the thread waits within Java 8's Util, which frees a cached buffer that is too small.
                    Thread writer = thread.submit(Thread::currentThread).get();
                    Future<Integer> write;
                    synchronized (Class.forName("sun.misc.Cleaner")) {
                        write = thread.submit(() -> file.write(buffers[0]));
                        while (!Arrays.toString(writer.getStackTrace()).contains("Util.free")) {
                            Thread.sleep(10);
                        }
                        System.out.println("stalled");
                        input.readLine();
                    }
                    response = write.get();
                } else if (words[0].equals("wake")) {
                    pipe.sink().write(ByteBuffer.wrap(words[1].getBytes()));
                    response = blocked.get();
                } else if (words[0].equals("frames")) {
                    file.read(ByteBuffer.allocate(1).asReadOnlyBuffer());
                } else if (words[0].equals("direct")) {
                    response = ManagementFactory.getPlatformMXBeans(BufferPoolMXBean.class).stream().mapToLong(it -> it.getMemoryUsed()).sum();
                } else if (words[0].equals("open")) {
                    Class.forName(words[1]).getDeclaredField("bufferCache").setAccessible(true);
                } else if (words[0].equals("load")) {
                    response = load(words[1].split(",")[0], words[1].split(",")[1]).getName();
                } else if (words[0].equals("fork")) {
                    response = new kafka.network.Processor().handle();
                } else {
                    response = ManagementFactory.getPlatformMBeanServer().getAttribute(new ObjectName("weir:type=Agent"), words[1]);
                }
            } catch (Exception e) {
                response = e + " " + Arrays.toString(e.getStackTrace());
            }
            System.out.println(response);
        }
        System.exit(0);
    }

    private static Class<?> load(String libs, String name) throws Exception {
        List<URL> jars = new ArrayList<>();
        for (File jar : new File(libs).listFiles()) {
            jars.add(jar.toURI().toURL());
        }
        // This class path has a stand-in for Kafka's Processor, so the jars come first.
        ClassLoader loader = new URLClassLoader(jars.toArray(new URL[0])) {
            @Override
            protected Class<?> loadClass(String wanted, boolean resolves) throws ClassNotFoundException {
                return wanted.equals(name) && findLoadedClass(name) == null ? findClass(name) : super.loadClass(wanted, resolves);
            }

            @Override
            public URL getResource(String path) {
                return findResource(path) != null ? findResource(path) : super.getResource(path);
            }
        };
        LOADERS.add(loader);
        return Class.forName(name, false, loader);
    }
}
