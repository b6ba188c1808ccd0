import java.lang.instrument.Instrumentation;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.nio.file.StandardCopyOption;
import weir.agent.Agent;
import weir.agent.Probe;

/**
 * A second Java agent, which makes one hook of weir's agent fail. Its argument is a directory.
 *
 * <p>For a file "order" with a hook's name and "before" or "after", it starts the failed parts again, wraps that hook's handler, and
 * renames the file to "armed". The hook then throws, either before its handler has done anything or after it has done everything.
 */
public final class Faults {
    public static void premain(String directory, Instrumentation jvm) {
        Thread thread = new Thread(() -> {
            try {
                for (Path order = Paths.get(directory, "order");; Thread.sleep(20)) {
                    if (Files.exists(order)) {
                        Agent.agentmain("", jvm);
                        String[] words = Files.readAllLines(order).get(0).split(" ");
                        arm(words[0], words[1].equals("after"));
                        Files.move(order, order.resolveSibling("armed"), StandardCopyOption.ATOMIC_MOVE);
                    }
                }
            } catch (Exception e) {
                e.printStackTrace();
                Runtime.getRuntime().halt(1);
            }
        });
        thread.setDaemon(true);
        thread.start();
    }

    private static void arm(String name, boolean isAfter) throws ReflectiveOperationException {
        ClassLoader agent = Probe.active.getClass().getClassLoader();
        Object faulty = agent.loadClass("weir.agent.hook.Hook").getField(name).get(null);
        Object feature = faulty.getClass().getField("feature").get(faulty);
        Object boundary = agent.loadClass("weir.agent.hook.Boundary").getMethod("of", feature.getClass()).invoke(null, feature);
        Field field = boundary.getClass().getDeclaredField("handler");
        field.setAccessible(true);
        Object handler = field.get(boundary);
        field.set(boundary, Proxy.newProxyInstance(agent, new Class<?>[] {field.getType()}, (proxy, method, arguments) -> {
            try {
                Object result = arguments[0] == faulty && !isAfter ? null : method.invoke(handler, arguments);
                if (arguments[0] == faulty) {
                    throw new IllegalStateException("injected at " + name + (isAfter ? " after" : " before"));
                }
                return result;
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        }));
    }
}
