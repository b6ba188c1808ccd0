package weir.host;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.metadata.authorizer.StandardAuthorizer;
import weir.host.Parent.Status;

/** Runs Apache Kafka's controller, and its storage tool. */
final class Controller {
    private Controller() {}

    /** Returns once the controller listens. SIGTERM shuts it down. */
    static void start(Parent parent, Map<String, String> settings) {
        AuditedAuthorizer.parent = parent;
        settings.putIfAbsent("ssl.engine.factory.class", DefaultSslEngineFactory.class.getName());
        replaceClass(settings, "ssl.engine.factory.class", DefaultSslEngineFactory.class, ReloadingSsl.class);
        replaceClass(settings, "authorizer.class.name", StandardAuthorizer.class, AuditedAuthorizer.class);
        KafkaRaftServer server = new KafkaRaftServer(KafkaConfig.fromProps(properties(settings), false), Time.SYSTEM);
        server.startup();
        Runtime.getRuntime().addShutdownHook(new Thread(server::shutdown));
        Executors.newSingleThreadScheduledExecutor()
            .scheduleWithFixedDelay(() -> parent.respond(Parent.METRICS_ID, Status.DONE, ControllerMetrics.read()), 0, 1, TimeUnit.SECONDS);
    }

    /** Also where the property has a listener's prefix. */
    private static void replaceClass(Map<String, String> settings, String property, Class<?> kafkas, Class<?> own) {
        settings.replaceAll((name, value) -> name.endsWith(property) && value.trim().equals(kafkas.getName()) ? own.getName() : value);
    }

    static void format(List<String> arguments, String propertiesFile) throws IOException {
        arguments.add("--config=" + propertiesFile);
        ByteArrayOutputStream output = new ByteArrayOutputStream();
        if (StorageTool.execute(arguments.toArray(new String[0]), new PrintStream(output)) != 0) {
            throw new IOException("formatting failed: " + output);
        }
    }

    private static Properties properties(Map<String, String> settings) {
        Properties properties = new Properties();
        properties.putAll(settings);
        return properties;
    }
}
