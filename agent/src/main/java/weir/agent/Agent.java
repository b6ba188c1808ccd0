package weir.agent;

import java.lang.instrument.Instrumentation;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.function.Consumer;

/** The JVM's entry points, which load the rest of the agent in a class loader of its own. */
public final class Agent {
    private static Consumer<String> controller;

    private Agent() {}

    public static void premain(String options, Instrumentation jvm) {
        agentmain(options, jvm);
    }

    @SuppressWarnings("unchecked")
    public static synchronized void agentmain(String options, Instrumentation jvm) {
        try {
            if (controller == null) {
                Class<?> type = new Loader().loadClass("weir.agent.core.Controller");
                controller = (Consumer<String>) type.getConstructor(Instrumentation.class).newInstance(jvm);
            }
            controller.accept(options == null ? "" : options);
        } catch (Throwable e) {
            // An exception from premain would abort the JVM.
            System.err.println("weir-agent: not started: " + (e.getCause() == null ? e : e.getCause()));
        }
    }

    /** The JDK's packages are opened only to this loader's module, so the application gains no access to them. */
    private static final class Loader extends URLClassLoader {
        Loader() {
            super(new URL[] {Agent.class.getProtectionDomain().getCodeSource().getLocation()}, null);
        }

        @Override
        protected Class<?> findClass(String name) throws ClassNotFoundException {
            if (name.equals(FetchProbe.class.getName())) {
                return FetchProbe.class;
            }
            return name.equals(Probe.class.getName()) ? Probe.class : super.findClass(name);
        }
    }
}
