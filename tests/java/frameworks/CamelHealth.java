import org.apache.camel.builder.RouteBuilder;
import org.apache.camel.health.HealthCheckAware;
import org.apache.camel.health.HealthCheckRegistry;
import org.apache.camel.impl.DefaultCamelContext;
import org.apache.camel.impl.health.DefaultHealthCheckRegistry;

/** A Camel route from Kafka, which prints each change of its consumer's health check: `BOOTSTRAP TOPIC`. */
public final class CamelHealth {
    public static void main(String[] args) throws Exception {
        DefaultCamelContext camel = new DefaultCamelContext();
        HealthCheckRegistry checks = new DefaultHealthCheckRegistry(camel);
        checks.register(checks.resolveById("consumers"));
        camel.getCamelContextExtension().addContextPlugin(HealthCheckRegistry.class, checks);
        RouteBuilder.addRoutes(camel, routes -> routes.from("kafka:" + args[1] + "?groupId=camel&brokers=" + args[0]).id("in").log("${body}"));
        camel.start();
        HealthCheckAware consumer = (HealthCheckAware) camel.getRoute("in").getConsumer();
        for (String last = ""; ; Thread.sleep(50)) {
            String state = consumer.getHealthCheck().call().getState().name();
            if (!state.equals(last)) {
                System.out.println(state);
            }
            last = state;
        }
    }
}
