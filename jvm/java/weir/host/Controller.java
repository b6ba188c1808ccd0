package weir.host;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.utils.Time;

/** Runs Apache Kafka's controller, and its storage tool. */
final class Controller {
    private Controller() {}

    /** Returns once the controller listens. SIGTERM shuts it down. */
    static void start(Map<String, String> settings) {
        KafkaRaftServer server = new KafkaRaftServer(KafkaConfig.fromProps(properties(settings), false), Time.SYSTEM);
        server.startup();
        Runtime.getRuntime().addShutdownHook(new Thread(server::shutdown));
    }

    /** The tool reads only files, so the settings must hold no secret. */
    static void format(List<String> arguments, Map<String, String> settings) throws IOException {
        Path file = Files.createTempFile("weir-format-", ".properties");
        try (OutputStream out = Files.newOutputStream(file)) {
            properties(settings).store(out, null);
            arguments.add("--config=" + file);
            ByteArrayOutputStream output = new ByteArrayOutputStream();
            if (StorageTool.execute(arguments.toArray(new String[0]), new PrintStream(output)) != 0) {
                throw new IOException("formatting failed: " + output);
            }
        } finally {
            Files.delete(file);
        }
    }

    private static Properties properties(Map<String, String> settings) {
        Properties properties = new Properties();
        properties.putAll(settings);
        return properties;
    }
}
