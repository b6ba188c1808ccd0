// Reads properties files with the JDK, and values with Kafka's ConfigDef. Each input line is a kind and bytes in hexadecimal.

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.InputStreamReader;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.config.types.Password;

public class Reader {
    public static void main(String[] arguments) throws Exception {
        var responses = new StringBuilder();
        for (var line : new BufferedReader(new InputStreamReader(System.in)).lines().toList()) {
            var words = line.split(" ", -1);
            var bytes = HexFormat.of().parseHex(words[1]);
            try {
                responses.append(words[0].equals("FILE") ? file(bytes) : value(ConfigDef.Type.valueOf(words[0]), new String(bytes, UTF_8)));
            } catch (IllegalArgumentException | ConfigException refused) {
                responses.append("refused");
            }
            responses.append('\n');
        }
        System.out.print(responses);
    }

    static String file(byte[] bytes) throws Exception {
        var properties = new Properties();
        properties.load(new ByteArrayInputStream(bytes));
        return properties.entrySet().stream().map(it -> hex(it.getKey()) + "=" + hex(it.getValue())).sorted().collect(Collectors.joining(","));
    }

    static String value(ConfigDef.Type type, String text) {
        // The validator of most lists, except that it takes empty elements, as Kafka 3.9 and weir do.
        var isValidated = type == ConfigDef.Type.LIST && !((List<?>) ConfigDef.parseType("p", text, type)).contains("");
        var validator = isValidated ? ConfigDef.ValidList.anyNonDuplicateValues(true, true) : null;
        var table = new ConfigDef().define("p", type, null, validator, ConfigDef.Importance.LOW, "");
        var value = table.parse(Map.of("p", text)).get("p");
        if (value instanceof List<?> list) {
            return (isValidated ? list.stream() : list.stream().distinct()).map(Reader::hex).collect(Collectors.joining(","));
        } else if (value instanceof Double number) {
            return Long.toString(Double.doubleToLongBits(Math.max(-Double.MAX_VALUE, Math.min(number, Double.MAX_VALUE))));
        }
        return hex(value instanceof Password password ? password.value() : value);
    }

    static String hex(Object text) {
        return HexFormat.of().formatHex(text.toString().getBytes(UTF_8));
    }
}
