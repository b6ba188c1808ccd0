package weir.suite;

import java.io.*;
import java.net.Socket;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;

/** One run of `weir server`. */
final class WeirProcess {
    private static final Set<WeirProcess> ALL = ConcurrentHashMap.newKeySet();
    private static final AtomicInteger PORTS = new AtomicInteger();
    /** The exit codes for SIGILL, SIGABRT, SIGBUS and SIGSEGV. */
    private static final Set<Integer> CRASHES = Set.of(132, 134, 135, 139);
    private static final int TIMEOUT_SECONDS = 60, SHUTDOWN_SECONDS = 30;
    private static final String HANDLER = "sasl.server.callback.handler.class";

    final Process process;
    final Path log;
    private final Outcome test = Outcome.current;
    private final int httpPort = freePort();

    WeirProcess(int nodeId, Properties properties, Map<String, String> environment) throws IOException {
        properties.put("http.listener", "127.0.0.1:" + httpPort);
        // Kafka's tests rely on its default of unsigned tokens, which weir accepts only where their handler is named.
        var names = properties.stringPropertyNames();
        if (names.stream().anyMatch(name -> name.endsWith("sasl.enabled.mechanisms") && properties.getProperty(name).contains("OAUTHBEARER"))
            && names.stream().noneMatch(name -> name.endsWith("jwks.endpoint.url") || name.endsWith(HANDLER)))
            for (String listener : properties.getProperty("listeners", "").split(","))
                properties.put("listener.name." + listener.split(":")[0].trim().toLowerCase(java.util.Locale.ROOT) + ".oauthbearer." + HANDLER,
                    "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler");
        Path file = test.logs.resolve("weir-" + nodeId + ".properties");
        try (var out = Files.newOutputStream(file)) {
            properties.store(out, null);
        }
        log = test.logs.resolve("weir-" + nodeId + ".log");
        var builder = new ProcessBuilder(Agent.WEIR, "server", file.toString());
        builder.environment().putAll(environment);
        process = builder.redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile())).start();
        test.brokers.incrementAndGet();
        ALL.add(this);
    }

    /** Each JVM has its own network namespace, so the ports below the ephemeral range are free. */
    static int freePort() {
        return 15000 + PORTS.getAndIncrement() % 10000;
    }

    static int running() {
        return (int) ALL.stream().filter(weir -> weir.process.isAlive()).count();
    }

    static void killStartedBy(Outcome test) {
        ALL.stream().filter(weir -> weir.test == test).forEach(WeirProcess::killAndCheck);
        if (ALL.isEmpty()) Evidence.PORTS.clear();
    }

    static void killAll() {
        ALL.forEach(WeirProcess::killAndCheck);
    }

    private void killAndCheck() {
        ALL.remove(this);
        int exitCode = process.destroyForcibly().onExit().join().exitValue();
        if (CRASHES.contains(exitCode)) Outcome.current.failures.add("weir crashed with exit code " + exitCode);
        output().lines().filter(line -> line.contains("panicked")).findFirst().ifPresent(Outcome.current.failures::add);
    }

    String output() {
        try {
            return new String(Files.readAllBytes(log)).strip();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    void awaitReady() throws InterruptedException {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS);
        while (!get("/readyz").startsWith("200", "HTTP/1.0 ".length())) {
            if (process.waitFor(80, TimeUnit.MILLISECONDS) || System.nanoTime() > deadline) {
                process.destroyForcibly();
                String output = output();
                throw new IllegalStateException("weir did not start: " + output.substring(output.lastIndexOf('\n') + 1));
            }
        }
    }

    /** Asks for a controlled shutdown, and kills the process if that cannot finish, for example without a controller. */
    void stop() throws InterruptedException {
        process.destroy();
        if (!process.waitFor(SHUTDOWN_SECONDS, TimeUnit.SECONDS)) process.destroyForcibly().waitFor();
    }

    /** The HTTP response with its header, which is empty if weir does not listen. */
    String get(String path) {
        try (Socket socket = new Socket("127.0.0.1", httpPort)) {
            socket.setSoTimeout(TIMEOUT_SECONDS * 1000);
            socket.getOutputStream().write(("GET " + path + " HTTP/1.0\r\nHost: localhost\r\nConnection: close\r\n\r\n").getBytes());
            return new String(socket.getInputStream().readAllBytes());
        } catch (IOException notListening) {
            return "";
        }
    }

    /** The sum of a metric's series that have these labels, or -1 if there is none. */
    double metric(String name, Map<String, ?> labels) {
        Evidence.askedWeir();
        return get("/metrics").lines()
            .filter(line -> line.startsWith(name + "{") || line.startsWith(name + " "))
            .filter(line -> labels.entrySet().stream().allMatch(label -> line.contains(label.getKey() + "=\"" + label.getValue() + "\"")))
            .mapToDouble(line -> Double.parseDouble(line.substring(line.lastIndexOf(' ') + 1)))
            .reduce(Double::sum).orElse(-1);
    }
}
