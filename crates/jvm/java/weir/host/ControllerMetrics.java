package weir.host;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.management.ManagementFactory;
import java.security.KeyStoreException;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import javax.management.JMException;
import javax.management.MBeanAttributeInfo;
import javax.management.MBeanServer;
import javax.management.ObjectName;

/** Reads the controller's MBeans for weir's /metrics. jvm/src/report.rs describes the result. */
final class ControllerMetrics {
    private static final int MAX_BYTES = 16 * 1024;
    private static final String[][] QUANTILES = {
        {"50", "0.50"}, {"75", "0.75"}, {"95", "0.95"}, {"98", "0.98"}, {"99", "0.99"}, {"999", "0.999"}};

    private final MBeanServer beans = ManagementFactory.getPlatformMBeanServer();
    private final Map<String, Object> values = new TreeMap<>();

    private ControllerMetrics() {}

    static byte[] read() {
        ControllerMetrics metrics = new ControllerMetrics();
        try {
            metrics.readController();
            metrics.readRaft();
            ReloadingSsl.report(metrics.values);
        } catch (JMException | KeyStoreException | RuntimeException unregistered) {
            // The controller is shutting down.
            return new byte[0];
        }
        StringBuilder text = new StringBuilder();
        metrics.values.forEach((name, value) -> {
            String line = name.toLowerCase(Locale.ROOT).replace('-', '_') + " " + value + "\n";
            if (value instanceof Number && text.length() + line.length() <= MAX_BYTES) {
                text.append(line);
            }
        });
        return text.toString().getBytes(UTF_8);
    }

    private void readController() throws JMException {
        for (ObjectName bean : beans.queryNames(new ObjectName("kafka.controller:*"), null)) {
            String type = bean.getKeyProperty("type");
            String name = type + "_" + bean.getKeyProperty("name");
            if (bean.getKeyPropertyList().size() > 2) {
                continue;
            }
            for (MBeanAttributeInfo attribute : beans.getMBeanInfo(bean).getAttributes()) {
                if (attribute.getName().equals("Value") || attribute.getName().equals("Count") && "ControllerStats".equals(type)) {
                    values.put(name, beans.getAttribute(bean, attribute.getName()));
                }
                for (String[] quantile : QUANTILES) {
                    if (attribute.getName().equals(quantile[0] + "thPercentile")) {
                        values.put(name + ":" + quantile[1], beans.getAttribute(bean, attribute.getName()));
                    }
                }
            }
        }
    }

    private void readRaft() throws JMException {
        for (ObjectName bean : beans.queryNames(new ObjectName("kafka.server:type=raft-metrics"), null)) {
            for (MBeanAttributeInfo attribute : beans.getMBeanInfo(bean).getAttributes()) {
                Object value = beans.getAttribute(bean, attribute.getName());
                if (attribute.getName().equals("current-state")) {
                    values.put("raft_current_state:" + value, 1);
                } else {
                    values.put("raft_" + attribute.getName(), value);
                }
            }
        }
    }
}
