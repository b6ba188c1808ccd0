package weir.host;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.provider.ConfigProvider;
import weir.host.Parent.Request;
import weir.host.Parent.Status;

/** Creates, asks and closes config providers as Kafka does. jvm/src/providers.rs describes the responses. */
final class ConfigProviders {
    private final Parent parent;
    private final List<ConfigProvider> created = new ArrayList<>();
    private long lastId;

    private ConfigProviders(Parent parent) {
        this.parent = parent;
    }

    static void serve(Parent parent, Request request) {
        // Closing these streams points their descriptors at /dev/null, so no secret that a provider prints leaves this process.
        System.out.close();
        System.err.close();
        // weir's own Log4j configuration writes only to these streams, so spare the startup of Log4j where SLF4J allows that.
        if (System.getProperty("log4j2.configurationFile", "").startsWith("classpath:weir/")) {
            System.setProperty("slf4j.provider", "org.slf4j.helpers.NOP_FallbackServiceProvider");
        }
        ConfigProviders host = new ConfigProviders(parent);
        for (int providers = request.body.getInt(); providers > 0; providers--) {
            ConfigProvider provider = host.create(request.string(), request.map());
            for (int paths = request.body.getInt(); paths > 0; paths--) {
                host.get(provider, request.string(), request.list());
            }
        }
        parent.respond(request.id, Status.DONE);
        for (ConfigProvider provider : host.created) {
            try {
                provider.close();
            } catch (Throwable ignored) {
                // Kafka also uses the values of a provider that fails to close.
            }
        }
    }

    /** Returns null if the provider cannot be created. */
    private ConfigProvider create(String className, Map<String, String> parameters) {
        long id = ++lastId;
        try {
            Class<?> type;
            try {
                // A client may have chosen the name, so run no code of a class that is no provider.
                type = Class.forName(className, false, getClass().getClassLoader());
            } catch (ClassNotFoundException missing) {
                parent.respond(id, Status.NOT_FOUND);
                return null;
            }
            if (!ConfigProvider.class.isAssignableFrom(type)) {
                throw new ClassCastException(className + " does not implement " + ConfigProvider.class.getName());
            }
            ConfigProvider provider = (ConfigProvider) type.getDeclaredConstructor().newInstance();
            created.add(provider);
            provider.configure(parameters);
            parent.respond(id, Status.DONE);
            return provider;
        } catch (Throwable error) {
            parent.fail(id, Status.FAILED, error);
            return null;
        }
    }

    private void get(ConfigProvider provider, String path, List<String> keys) {
        Map<String, String> values = new HashMap<>();
        try {
            if (provider != null) {
                Map<String, String> data = provider.get(path, new HashSet<>(keys)).data();
                for (String key : keys) {
                    String value = data.get(key);
                    values.put(key, value);
                }
            }
        } catch (Throwable error) {
            keys.forEach(key -> parent.fail(++lastId, Status.FAILED, error));
            return;
        }
        keys.forEach(key -> send(++lastId, values.get(key)));
    }

    private void send(long id, String value) {
        if (value == null) {
            parent.respond(id, Status.NOT_FOUND);
            return;
        }
        byte[] bytes = value.getBytes(UTF_8);
        int start = 0;
        do {
            int end = Math.min(bytes.length, start + Parent.MAX_PAYLOAD_BYTES);
            parent.respond(id, Status.DONE, Arrays.copyOfRange(bytes, start, end));
            start = end;
        } while (start < bytes.length);
    }
}
