package weir.suite;

import java.io.IOException;
import java.lang.reflect.Method;
import java.net.*;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;

/** Notes whether a test's own method, as opposed to its set-up, uses weir. */
public final class Evidence implements Extension, InvocationInterceptor {
    /** The ports on which clients reach weir. */
    static final Set<Integer> PORTS = ConcurrentHashMap.newKeySet();
    private static volatile boolean inTestMethod;

    @Override
    public void withWeir() {
        Agent.edit("org.apache.kafka.common.network.KafkaChannel", type -> {
            for (String method : List.of("prepare", "setSend"))
                type.getDeclaredMethod(method).insertBefore("Evidence.usedPort(transportLayer.socketChannel().socket().getPort());");
        });
        // A plain socket asks the proxy selector before it connects.
        ProxySelector.setDefault(new ProxySelector() {
            @Override
            public List<Proxy> select(URI target) {
                usedPort(target.getPort());
                return List.of(Proxy.NO_PROXY);
            }

            @Override
            public void connectFailed(URI target, SocketAddress proxy, IOException error) {}
        });
    }

    public static void usedPort(int port) {
        if (PORTS.contains(port)) askedWeir();
    }

    /** To be called by a view that reads weir's files or metrics. */
    public static void askedWeir() {
        if (inTestMethod) Outcome.current.askedWeir = true;
    }

    @Override
    public void interceptTestMethod(Invocation<Void> test, ReflectiveInvocationContext<Method> method, ExtensionContext context) throws Throwable {
        inTestMethod = true;
        try {
            test.proceed();
        } finally {
            inTestMethod = false;
        }
    }

    @Override
    public void interceptTestTemplateMethod(Invocation<Void> test, ReflectiveInvocationContext<Method> method, ExtensionContext context)
            throws Throwable {
        interceptTestMethod(test, method, context);
    }
}
