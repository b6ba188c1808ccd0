package example;

import jakarta.enterprise.context.ApplicationScoped;
import org.eclipse.microprofile.reactive.messaging.Incoming;

/** The only channel of a Quarkus application, whose health checks the tests read. */
@ApplicationScoped
public class Listener {
    @Incoming("input")
    public void accept(String value) {
    }
}
