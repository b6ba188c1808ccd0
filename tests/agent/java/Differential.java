import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.RandomAccessFile;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousFileChannel;
import java.nio.channels.AsynchronousSocketChannel;
import java.nio.channels.ClosedChannelException;
import java.nio.channels.CompletionHandler;
import java.nio.channels.DatagramChannel;
import java.nio.channels.FileChannel;
import java.nio.channels.GatheringByteChannel;
import java.nio.channels.Pipe;
import java.nio.channels.ScatteringByteChannel;
import java.nio.channels.SelectableChannel;
import java.nio.channels.ServerSocketChannel;
import java.nio.channels.SocketChannel;
import java.nio.file.Files;
import java.nio.file.OpenOption;
import java.nio.file.Paths;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.apache.kafka.Log;
import weir.agent.core.Internals;

/** Prints the outcomes of seeded channel calls, which must not depend on the agent. Arguments: seed, rounds. */
public final class Differential {
    private static final int WINDOW = Buffers.WINDOW;
    private static Random random;
    private static ExecutorService threads;

    public static void main(String[] arguments) {
        try {
            random = new Random(Long.parseLong(arguments[0]));
            int rounds = Integer.parseInt(arguments[1]);
            run(Executors.newCachedThreadPool(), rounds, false);
            if (Internals.release() >= 21) {
                run((ExecutorService) Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null), rounds, true);
            }
            unsplitCalls();
        } catch (Throwable e) {
            e.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private static void run(ExecutorService executor, int rounds, boolean isVirtual) throws Exception {
        threads = executor;
        threads.submit(() -> {
            for (int round = 0; round < rounds; round++) {
                files();
                asynchronousChannels();
                socketStreams();
                if (Internals.release() >= 17) {
                    receivedWindows(round % 2 == 0);
                }
                for (boolean blocking : new boolean[] {true, false}) {
                    SocketChannel[] pair = pair();
                    stream(pair[0], pair[1], blocking);
                    Pipe pipe = Pipe.open();
                    stream(pipe.sink(), pipe.source(), blocking);
                }
                for (String how : Arrays.asList("interrupt", "close", "reset")) {
                    endWrite(how);
                    endRead(how);
                }
                concurrentWriters(isVirtual);
            }
            return null;
        }).get();
    }

    private static void show(String what, Callable<?> call) {
        Object outcome;
        try {
            outcome = call.call();
        } catch (Exception e) {
            outcome = e.getClass().getName();
        }
        System.out.println(what + ": " + outcome);
    }

    private static FileChannel newFile(String name) throws IOException {
        return FileChannel.open(Files.write(Paths.get(name), new byte[0]), StandardOpenOption.READ, StandardOpenOption.WRITE);
    }

    private static ServerSocketChannel listen() throws IOException {
        return ServerSocketChannel.open().setOption(StandardSocketOptions.SO_RCVBUF, 3 * WINDOW)
            .bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
    }

    private static SocketChannel[] pair() throws IOException {
        try (ServerSocketChannel server = listen()) {
            SocketChannel client = SocketChannel.open(server.getLocalAddress()).setOption(StandardSocketOptions.TCP_NODELAY, true);
            return new SocketChannel[] {client.setOption(StandardSocketOptions.SO_SNDBUF, WINDOW + random.nextInt(WINDOW)), server.accept()};
        }
    }

    /** The test limits the size of files to 8 MiB, so that some writes fail after their first windows. */
    private static void files() throws Exception {
        FileChannel file = newFile(Log.SEGMENT);
        for (int i = 0; i < 60; i++) {
            int kind = random.nextInt(6);
            ByteBuffer[] buffers = Buffers.several(random, kind < 3 || random.nextInt(10) == 0);
            int offset = random.nextInt(2);
            int length = buffers.length - offset - random.nextInt(2);
            long position = i < 40 ? random.nextInt((int) file.size() + 10) : (8 << 20) - random.nextInt(4) * WINDOW - random.nextInt(2);
            if (random.nextBoolean()) {
                file.position(position);
            }
            if (kind == 2 && random.nextInt(4) == 0) {
                buffers[buffers.length - 1] = buffers[0];
            }
            show("file call " + kind, Arrays.<Callable<?>>asList(
                () -> Log.write(file, buffers[0]), () -> file.write(buffers[0], position), () -> Log.write(file, buffers, offset, length),
                () -> file.read(buffers[0]), () -> file.read(buffers[0], position), () -> file.read(buffers, offset, length)).get(kind));
            System.out.println("file state: " + Buffers.state(buffers) + " " + file.position() + " " + file.size());
        }
        ByteBuffer large = Buffers.heap(random, 5 * WINDOW);
        show("write up to the limit", () -> Log.write(file.position((8 << 20) - 2 * WINDOW), large.duplicate()));
        show("null element", () -> file.write(new ByteBuffer[] {large, null}));
        show("null buffer", () -> file.read((ByteBuffer) null));
        Thread.currentThread().interrupt();
        show("interrupted file", () -> Log.write(file, large));
        show("interrupt status", Thread::interrupted);
        show("closed file", () -> file.read(large));
        System.out.println("content: " + large.position() + " " + Arrays.hashCode(Files.readAllBytes(Paths.get(Log.SEGMENT))));
    }

    /** One call of a stream. How much it transfers depends on timing, but the count must match the buffers. */
    private static long counted(ByteBuffer[] buffers, Callable<? extends Number> call) throws Exception {
        long before = Buffers.remaining(buffers);
        long count = call.call().longValue();
        assert Math.max(count, 0) == before - Buffers.remaining(buffers) : count + " of " + before;
        return count;
    }

    private static <W extends SelectableChannel & GatheringByteChannel, R extends SelectableChannel & ScatteringByteChannel>
            void stream(W sink, R source, boolean blocking) throws Exception {
        sink.configureBlocking(blocking);
        source.configureBlocking(blocking);
        for (int i = 0; i < 8; i++) {
            ByteBuffer[] out = Buffers.several(random, true);
            int total = (int) Buffers.remaining(out);
            int split = random.nextInt(total + 1);
            // The spare capacity shows a read that waits for more than was sent.
            ByteBuffer[] in = {Buffers.any(random, split, false), Buffers.any(random, total - split + 2 * WINDOW, false)};
            boolean scatters = random.nextBoolean();
            Callable<Long> write = () -> counted(out, () -> out.length == 1 ? sink.write(out[0]) : sink.write(out));
            Future<?> writer = threads.submit(() -> {
                while (blocking && Buffers.remaining(out) > 0) {
                    assert write.call() > 0;
                }
                return null;
            });
            while (Buffers.remaining(in) > 2 * WINDOW) {
                if (!blocking) {
                    write.call();
                }
                assert counted(in, () -> scatters ? source.read(in) : source.read(in[in[0].hasRemaining() ? 0 : 1])) >= (blocking ? 1 : 0);
            }
            writer.get();
            System.out.println("stream: " + Buffers.state(out) + " " + Buffers.state(in));
        }
        sink.close();
        source.configureBlocking(true);
        show("end of stream", () -> source.read(ByteBuffer.allocate(3 * WINDOW)));
        source.close();
    }

    private static void socketStreams() throws Exception {
        SocketChannel[] pair = pair();
        byte[] sent = Buffers.heap(random, 3 * WINDOW + Buffers.size(random)).array();
        Future<?> writer = threads.submit(() -> {
            try (OutputStream output = pair[0].socket().getOutputStream()) {
                output.write(sent);
            }
            return null;
        });
        byte[] received = new byte[sent.length];
        new java.io.DataInputStream(pair[1].socket().getInputStream()).readFully(received);
        writer.get();
        pair[1].close();
        System.out.println("socket streams: " + Arrays.hashCode(received));
    }

    /** One read returns all that has arrived. It neither waits for more, nor hides a reset that follows. */
    private static void receivedWindows(boolean resets) throws Exception {
        SocketChannel[] pair = pair();
        pair[0].socket().getOutputStream().write(Buffers.heap(random, 2 * WINDOW).array());
        while (pair[1].socket().getInputStream().available() < 2 * WINDOW) {
            Thread.sleep(1);
        }
        if (resets) {
            end("reset", null, pair[1], pair[0]);
        }
        ByteBuffer in = ByteBuffer.allocate(5 * WINDOW);
        show("received windows", () -> pair[1].read(in) + " " + Arrays.hashCode(in.array()));
        pair[0].close();
        show("the read after them", () -> pair[1].read(in));
        pair[1].close();
    }

    private static final class Result extends CompletableFuture<Long> implements CompletionHandler<Long, Object> {
        static Long of(Consumer<Result> call) {
            Result result = new Result();
            call.accept(result);
            return result.join();
        }

        public void completed(Long count, Object attachment) {
            complete(count);
        }

        public void failed(Throwable error, Object attachment) {
            completeExceptionally(error);
        }
    }

    private static void asynchronousChannels() throws Exception {
        try (AsynchronousFileChannel file = AsynchronousFileChannel.open(Paths.get(Log.SEGMENT), StandardOpenOption.READ, StandardOpenOption.WRITE)) {
            ByteBuffer read = Buffers.any(random, 6 * WINDOW, false);
            System.out.println("asynchronous file: " + file.write(Buffers.heap(random, 4 * WINDOW + 1), 7).get() + " " + file.read(read, 3).get()
                + " " + Buffers.state(read));
        }
        try (ServerSocketChannel server = listen(); AsynchronousSocketChannel socket = AsynchronousSocketChannel.open()) {
            socket.connect(server.getLocalAddress()).get();
            ByteBuffer[] out = {Buffers.heap(random, 3 * WINDOW), Buffers.heap(random, 9), Buffers.heap(random, 4 * WINDOW)};
            ByteBuffer[] in = {Buffers.heap(random, 4 * WINDOW), Buffers.heap(random, 3 * WINDOW + 9)};
            Future<?> echo = threads.submit(() -> {
                try (SocketChannel peer = server.accept()) {
                    ByteBuffer all = readFully(peer, 7 * WINDOW + 9);
                    while (all.hasRemaining()) {
                        peer.write(all);
                    }
                }
                return null;
            });
            counted(out, () -> socket.write(out[0]).get());
            while (Buffers.remaining(out) > 0) {
                counted(out, () -> Result.of(result -> socket.write(out, 0, 3, 0, TimeUnit.SECONDS, null, result)));
            }
            counted(in, () -> socket.read(in[0]).get());
            while (Buffers.remaining(in) > 0) {
                assert counted(in, () -> Result.of(result -> socket.read(in, 0, 2, 0, TimeUnit.SECONDS, null, result))) > 0;
            }
            echo.get();
            System.out.println("asynchronous socket: " + Arrays.hashCode(in[0].array()) + " " + Arrays.hashCode(in[1].array()));
        }
    }

    private static ByteBuffer readFully(ScatteringByteChannel channel, int size) throws IOException {
        ByteBuffer buffer = ByteBuffer.allocate(size);
        while (buffer.hasRemaining() && channel.read(buffer) >= 0) {
            continue;
        }
        return (ByteBuffer) buffer.flip();
    }

    private static void end(String how, Thread thread, SocketChannel own, SocketChannel peer) throws IOException {
        if (how.equals("interrupt")) {
            thread.interrupt();
        } else if (how.equals("close")) {
            own.close();
        } else {
            peer.setOption(StandardSocketOptions.SO_LINGER, 0).close();
        }
    }

    /** Ends a write after some windows. The position must tell what was sent. Which exception follows depends on timing. */
    private static void endWrite(String how) throws Exception {
        SocketChannel[] pair = pair();
        ByteBuffer out = Buffers.heap(random, 40 * WINDOW);
        CompletableFuture<Thread> thread = new CompletableFuture<>();
        Future<Boolean> writer = threads.submit(() -> {
            thread.complete(Thread.currentThread());
            long reported = 0;
            try {
                while (true) {
                    reported += pair[0].write(out);
                }
            } catch (IOException e) {
                // The JDK throws after an interrupt even if the call has transferred bytes.
                assert how.equals("interrupt") || reported == out.position() : reported + " of " + out;
                return e instanceof ClosedChannelException;
            }
        });
        readFully(pair[1], 3 * WINDOW);
        assert out.limit() == out.capacity();
        end(how, thread.get(), pair[0], pair[1]);
        System.out.println("write ended by " + how + ": " + writer.get() + " " + pair[0].isOpen());
        assert !pair[1].isOpen() || readFully(pair[1], out.capacity()).equals(out.flip().position(3 * WINDOW));
        pair[0].close();
        pair[1].close();
    }

    /** Exactly one window arrives. The read must return it, and the next read must fail. */
    private static void endRead(String how) throws Exception {
        SocketChannel[] pair = pair();
        assert pair[0].write(Buffers.heap(random, WINDOW)) == WINDOW;
        ByteBuffer in = ByteBuffer.allocate(5 * WINDOW);
        CompletableFuture<Thread> thread = new CompletableFuture<>();
        Future<Object> reader = threads.submit(() -> {
            while (in.position() < WINDOW) {
                pair[1].read(in);
            }
            thread.complete(Thread.currentThread());
            try {
                return pair[1].read(in);
            } catch (IOException e) {
                return how.equals("close") ? e instanceof ClosedChannelException : e.getClass();
            }
        });
        end(how, thread.get(), pair[1], pair[0]);
        System.out.println("read ended by " + how + ": " + reader.get() + " " + in);
        pair[0].close();
        pair[1].close();
    }

    private static void concurrentWriters(boolean isVirtual) throws Exception {
        int size = 3 * WINDOW + random.nextInt(WINDOW);
        try (FileChannel file = newFile(Log.SEGMENT)) {
            for (Future<?> writer : startWriters(file, size)) {
                writer.get();
            }
            checkMessages(file.position(0), size);
        }
        // The JDK itself makes short writes to a virtual thread's socket.
        if (!isVirtual) {
            SocketChannel[] pair = pair();
            List<Future<?>> writers = startWriters(pair[0], size);
            checkMessages(pair[1], size);
            for (Future<?> writer : writers) {
                writer.get();
            }
            pair[0].close();
            pair[1].close();
        }
    }

    private static List<Future<?>> startWriters(GatheringByteChannel channel, int size) {
        List<Future<?>> writers = new ArrayList<>();
        for (int id = 0; id < 12; id++) {
            byte[] message = new byte[size];
            Arrays.fill(message, (byte) id);
            ByteBuffer[] halves = {ByteBuffer.wrap(message, 0, 9), ByteBuffer.wrap(message, 9, size - 9)};
            writers.add(threads.submit(() -> message[0] % 2 == 0 ? Log.write(channel, ByteBuffer.wrap(message)) : Log.write(channel, halves, 0, 2)));
        }
        return writers;
    }

    private static void checkMessages(ScatteringByteChannel channel, int size) throws IOException {
        int writers = 0;
        for (int i = 0; i < 12; i++) {
            byte[] message = readFully(channel, size).array();
            assert ByteBuffer.wrap(message, 1, size - 1).equals(ByteBuffer.wrap(message, 0, size - 1)) : "interleaved writes";
            writers |= 1 << message[0];
        }
        System.out.println("concurrent writers: " + writers);
    }

    private static long writeCalls() throws IOException {
        return Long.parseLong(Files.readAllLines(Paths.get("/proc/thread-self/io")).get(3).substring("syscw: ".length()));
    }

    private static void showCalls(String what, Callable<?> write) throws Exception {
        long before = writeCalls();
        System.out.println(what + ": " + write.call() + " bytes in " + (writeCalls() - before) + " system calls");
    }

    private static void unsplitCalls() throws Exception {
        ByteBuffer large = Buffers.heap(random, 5 * WINDOW);
        Supplier<ByteBuffer[]> small = () -> new ByteBuffer[] {Buffers.heap(random, 4), Buffers.heap(random, 60000), Buffers.heap(random, 9)};
        try (FileChannel file = newFile(Log.SEGMENT); FileChannel other = newFile("file");
                FileChannel log = FileChannel.open(Paths.get("file"), StandardOpenOption.APPEND);
                FileOutputStream stream = new FileOutputStream("file", true)) {
            showCalls("# large write", () -> Log.write(file, large.duplicate()));
            showCalls("small gather", () -> file.write(small.get()));
            showCalls("# unaligned write", () -> Log.write(file, large.duplicate()));
            showCalls("positional write", () -> file.write(large.duplicate(), 0));
            showCalls("write to another file", () -> Log.write(other, large.duplicate()));
            showCalls("write of another program", () -> file.write(large.duplicate()));
            showCalls("gather to another file", () -> other.write(new ByteBuffer[] {large.duplicate(), large.duplicate()}));
            showCalls("small gathering append", () -> log.write(small.get()));
            showCalls("append", () -> log.write(large.duplicate()));
            showCalls("gathering append", () -> stream.getChannel().write(new ByteBuffer[] {large.duplicate(), large.duplicate()}));
            show("last position", () -> file.read(large.duplicate(), Long.MAX_VALUE - 2 * WINDOW));
        }
        try (FileChannel data = FileChannel.open(Paths.get("file"), StandardOpenOption.WRITE, StandardOpenOption.DSYNC);
                RandomAccessFile all = new RandomAccessFile("file", "rws")) {
            showCalls("synchronous write", () -> data.write(large.duplicate(), 0));
            showCalls("synchronous gather", () -> all.getChannel().write(new ByteBuffer[] {large.duplicate(), large.duplicate()}));
        }
        try (DatagramChannel udp = DatagramChannel.open().bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))) {
            udp.connect(udp.getLocalAddress());
            show("oversized datagram", () -> udp.write(large.duplicate()));
            showCalls("datagram", () -> udp.write(small.get()));
            show("received datagram", () -> udp.read(large.duplicate()));
        }
        try (FileChannel fifo = FileChannel.open(Paths.get("fifo"), StandardOpenOption.READ, StandardOpenOption.WRITE)) {
            show("named pipe", () -> fifo.write(Buffers.heap(random, WINDOW)) + " " + fifo.read(large.duplicate()));
        }
        // Without the option on Java 8, or on a file system without direct I/O, both runs show the same exception.
        show("direct I/O", () -> {
            OpenOption direct = (OpenOption) Class.forName("com.sun.nio.file.ExtendedOpenOption").getField("DIRECT").get(null);
            FutureTask<String> calls = new FutureTask<>(() -> {
                try (FileChannel file = FileChannel.open(Paths.get("file"), StandardOpenOption.READ, StandardOpenOption.WRITE, direct)) {
                    return file.write(large.duplicate()) + " " + file.read(ByteBuffer.allocate(4096), 0) + " " + file.read(large.duplicate(), 0);
                }
            });
            Executors.newSingleThreadExecutor().execute(calls);
            return calls.get();
        });
    }
}
