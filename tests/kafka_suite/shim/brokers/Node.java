package weir.suite;

import java.io.*;
import java.net.InetSocketAddress;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.*;
import java.util.stream.Collectors;
import kafka.server.*;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.loader.MetadataLoader;

/** Stands in for one BrokerServer, with a weir process for each of its startups. */
public final class Node {
    interface Preparation {
        void apply(Node node, Properties properties) throws Exception;
    }

    static final Map<BrokerServer, Node> ALL = new ConcurrentHashMap<>();
    private static final List<ControllerServer> CONTROLLERS = new CopyOnWriteArrayList<>();
    private static final List<Preparation> PREPARATIONS = new ArrayList<>();
    private static final Pattern LISTENER = Pattern.compile("(\\w+)://([^,]*):(\\d+)");
    private static final Pattern METADATA_OFFSET = Pattern.compile("\"metadata_offset\":\\s*(\\d+)");
    private static final long WAIT_MS = 20_000, POLL_MS = 40;

    final SharedServer shared;
    final KafkaConfig config;
    /** By the listener's name in upper case. */
    final Map<String, Integer> ports = new ConcurrentHashMap<>();
    final Map<String, String> environment = new HashMap<>();
    /** Closed when the broker stops. */
    final List<Closeable> resources = new CopyOnWriteArrayList<>();
    volatile WeirProcess weir;
    volatile boolean ready;
    private volatile long appliedOffset;

    private Node(BrokerServer broker) {
        shared = broker.sharedServer();
        config = shared.brokerConfig();
    }

    public static Node of(BrokerServer broker) {
        return ALL.computeIfAbsent(broker, Node::new);
    }

    public static void addController(ControllerServer controller) {
        CONTROLLERS.add(controller);
    }

    static void beforeStart(Preparation preparation) {
        PREPARATIONS.add(preparation);
    }

    static void forgetAll() {
        ALL.clear();
        CONTROLLERS.clear();
    }

    public synchronized void start() throws Exception {
        if (alive()) return;
        appliedOffset = -1;
        // A child has the JVM's sockets until it has started, so it would keep the port that another broker is releasing.
        synchronized (Node.class) {
            weir = new WeirProcess(config.nodeId(), properties(), environment);
        }
        Evidence.PORTS.addAll(ports.values());
        weir.awaitReady();
        shared.loader_$eq((MetadataLoader) Views.of(MetadataLoader.class, this, null));
        config.dynamicConfig().initialize(scala.Option.empty());
        ready = true;
    }

    public void stop() throws Exception {
        ready = false;
        shared.loader_$eq(null);
        if (weir != null) weir.stop();
        for (Closeable resource : resources) resource.close();
        resources.clear();
    }

    boolean alive() {
        return weir != null && weir.process.isAlive();
    }

    /** A config's value as it is written in a properties file. */
    static String text(Object value) {
        if (value instanceof Password password) return password.value();
        if (value instanceof Class<?> type) return type.getName();
        if (value instanceof Collection<?> list) return list.stream().map(Node::text).collect(Collectors.joining(","));
        return value.toString();
    }

    private Properties properties() throws Exception {
        Properties properties = new Properties();
        config.props().forEach((name, value) -> {
            if (value != null) properties.put(name, text(value));
        });
        if (properties.getProperty("process.roles").contains("controller")) throw Views.missing("a combined node");
        choosePorts(properties);
        var voters = shared.controllerQuorumVotersFuture().get().entrySet().stream()
            .map(voter -> voter.getKey() + "@localhost:" + voter.getValue().getPort()).toList();
        if (!voters.isEmpty()) properties.put("controller.quorum.voters", text(voters));
        String jaas = System.getProperty("java.security.auth.login.config");
        if (jaas != null && new File(jaas).exists()) properties.put("sasl.jaas.config.file", jaas);
        // weir always stores share state, so it needs that topic even where Kafka gets a persister that stores nothing.
        if (properties.getProperty("group.share.persister.class.name", "default").matches("|.*NoOp.*"))
            for (String name : List.of("replication.factor", "min.isr", "num.partitions")) properties.putIfAbsent("share.coordinator.state.topic." + name, "1");
        for (Preparation preparation : PREPARATIONS) preparation.apply(this, properties);
        return properties;
    }

    /** Takes over the ports that the harness has reserved, or would let the kernel choose. */
    private void choosePorts(Properties properties) throws IOException {
        for (MatchResult listener : LISTENER.matcher(properties.getProperty("listeners")).results().toList()) {
            var address = new InetSocketAddress("localhost", Integer.parseInt(listener.group(3)));
            try (var channel = shared.socketFactory().openServerSocket(listener.group(1), address, 1, -1)) {
                ports.put(listener.group(1).toUpperCase(), channel.socket().getLocalPort());
            }
        }
        for (String name : List.of("listeners", "advertised.listeners"))
            properties.computeIfPresent(name, (key, value) -> LISTENER.matcher((String) value).replaceAll(
                listener -> listener.group(3).equals("0") ? "$1://$2:" + ports.get(listener.group(1).toUpperCase()) : "$0"));
    }

    List<File> logDirs() {
        Map<?, ?> properties = config.props();
        String paths = text(properties.get(properties.containsKey("log.dirs") ? "log.dirs" : "log.dir"));
        return Arrays.stream(paths.split(",")).map(path -> new File(path).getAbsoluteFile()).toList();
    }

    long metadataOffset() {
        Matcher offset = METADATA_OFFSET.matcher(weir.get("/health"));
        if (offset.find()) appliedOffset = Long.parseLong(offset.group(1));
        return appliedOffset;
    }

    /** The running controller of this broker's cluster that has the newest metadata, or else a stopped one. */
    ControllerServer controller() throws InterruptedException {
        for (long waitedMs = 0; waitedMs < WAIT_MS; waitedMs += POLL_MS) {
            var newest = CONTROLLERS.stream().filter(it -> it.metadataCache() != null && it.clusterId().equals(shared.clusterId()))
                .max(Comparator.comparing((ControllerServer it) -> it.sharedServer().raftManager() != null)
                    .thenComparingLong(it -> it.metadataCache().currentImage().offset()));
            if (newest.isPresent()) return newest.get();
            Thread.sleep(POLL_MS);
        }
        throw Views.missing("a cluster without a controller");
    }

    /** Returns the controller's metadata when weir has applied all of it. */
    MetadataImage catchUp() throws InterruptedException {
        MetadataImage image = controller().metadataCache().currentImage();
        for (long waitedMs = 0; waitedMs < WAIT_MS && ready && alive(); waitedMs += POLL_MS) {
            if (appliedOffset >= image.offset() || metadataOffset() >= image.offset()) return image;
            Thread.sleep(POLL_MS);
        }
        if (ready && alive() && controller().controller().isActive())
            throw new IllegalStateException("weir's metadata is at offset " + appliedOffset + ", and the active controller's at " + image.offset());
        return image;
    }
}
