// Prints a Kafka release's property tables, then responds to the questions on standard input. Columns are separated by tabs.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.storage.internals.log.LogConfig;

public class Tables {
    public static void main(String[] arguments) throws Exception {
        var topic = LogConfig.class.getDeclaredField("CONFIG");
        topic.setAccessible(true);
        var tables = Map.of("broker", kafka.server.KafkaConfig.configDef(), "topic", (ConfigDef) topic.get(null));
        var dynamic = dynamicProperties();
        tables.forEach((scope, table) -> table.configKeys().values().forEach(key -> {
            var isSet = key.hasDefault() && key.defaultValue != null;
            System.out.println(String.join("\t", scope, key.name, key.type.name(),
                isSet ? "=" + ConfigDef.convertToString(key.defaultValue, key.type) : key.hasDefault() ? "null" : "required",
                String.valueOf(key.validator).replace('\n', ' '), String.valueOf(key.internalConfig),
                String.valueOf(scope.equals("topic") || dynamic.containsKey(key.name))));
        }));
        System.out.println("end");
        var responses = new StringBuilder();
        for (var line : new BufferedReader(new InputStreamReader(System.in)).lines().toList()) {
            var words = line.split("\t", -1);
            var response = words[0].equals("limits") ? limits(words[1], words[2]) : accepts(tables.get(words[0]), words[1], words[2]);
            responses.append(response).append('\n');
        }
        System.out.print(responses);
    }

    static Map<?, ?> dynamicProperties() throws Exception {
        try {
            var owner = Class.forName("org.apache.kafka.server.config.DynamicBrokerConfig");
            return (Map<?, ?>) owner.getMethod("dynamicConfigUpdateModes").invoke(null);
        } catch (ClassNotFoundException | NoSuchMethodException absent) {
            var owner = Class.forName("kafka.server.DynamicBrokerConfig$");
            return (Map<?, ?>) owner.getMethod("dynamicConfigUpdateModes").invoke(owner.getField("MODULE$").get(null));
        }
    }

    static String accepts(ConfigDef table, String name, String text) {
        var key = table.configKeys().get(name);
        try {
            var value = ConfigDef.parseType(name, text, key.type);
            if (key.validator != null) key.validator.ensureValid(name, value);
            return "true";
        } catch (ConfigException refused) {
            return "false";
        }
    }

    /** How far a timestamp may be before and after the clock, with these properties of the broker and configs of the topic. */
    static String limits(String broker, String topic) throws Exception {
        var node = "process.roles=broker node.id=1 controller.quorum.voters=2@localhost:1 controller.listener.names=C ";
        var defaults = kafka.server.KafkaConfig.fromProps(properties(node + broker), false).extractLogConfigMap();
        var config = LogConfig.fromProps(defaults, properties(topic));
        return config.messageTimestampBeforeMaxMs + " " + config.messageTimestampAfterMaxMs;
    }

    static Properties properties(String words) throws Exception {
        var properties = new Properties();
        properties.load(new java.io.StringReader(words.replace(' ', '\n')));
        return properties;
    }
}
