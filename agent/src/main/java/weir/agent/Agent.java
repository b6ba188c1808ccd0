package weir.agent;

import java.io.ByteArrayInputStream;
import java.io.DataInputStream;
import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.lang.instrument.Instrumentation;
import java.net.URISyntaxException;
import java.security.ProtectionDomain;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;

/**
 * The JVM's entry points, which load the rest of the agent in a class loader of its own.
 *
 * <p>weir-consumer.jar has the same classes under the same names. So a JVM with both jars runs one agent, that of the first.
 */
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

    /**
     * Reads the jar once, because an operator may overwrite or delete it while the JVM runs.
     *
     * <p>The JDK's packages are opened only to this loader's module, so the application gains no access to them.
     */
    private static final class Loader extends ClassLoader {
        private static final String ROOT = "weir/agent/";
        private static final String SUFFIX = ".class";
        private final ProtectionDomain domain = Agent.class.getProtectionDomain();
        private final Map<String, byte[]> filesByPath = new ConcurrentHashMap<>();
        /** The classes of this package, which Kafka's patched classes must see too. */
        private final Map<String, Class<?>> sharedByName = new HashMap<>();

        Loader() throws IOException, URISyntaxException, ClassNotFoundException {
            super(null);
            // Unlike a channel, a JarFile needs no direct memory, which may be exhausted.
            try (JarFile jar = new JarFile(new File(domain.getCodeSource().getLocation().toURI()))) {
                for (JarEntry entry : Collections.list(jar.entries())) {
                    // Each jar has its own package for ASM.
                    if ((entry.getName().startsWith(ROOT) || entry.getName().contains("/asm/")) && entry.getName().endsWith(SUFFIX)) {
                        add(jar, entry);
                    }
                }
            }
            definePackage("weir.agent.core", null, null, null, null, Agent.class.getPackage().getImplementationVersion(), null, null);
        }

        private void add(JarFile jar, JarEntry entry) throws IOException, ClassNotFoundException {
            String path = entry.getName();
            if (path.startsWith(ROOT) && path.indexOf('/', ROOT.length()) < 0) {
                String name = path.substring(0, path.length() - SUFFIX.length()).replace('/', '.');
                sharedByName.put(name, Class.forName(name));
            }
            byte[] bytes = new byte[(int) entry.getSize()];
            try (DataInputStream input = new DataInputStream(jar.getInputStream(entry))) {
                input.readFully(bytes);
            }
            filesByPath.put(path, bytes);
        }

        @Override
        protected Class<?> findClass(String name) throws ClassNotFoundException {
            String path = name.replace('.', '/') + SUFFIX;
            byte[] bytes = filesByPath.get(path);
            if (bytes == null) {
                throw new ClassNotFoundException(name);
            }
            Class<?> type = sharedByName.containsKey(name) ? sharedByName.get(name) : defineClass(name, bytes, 0, bytes.length, domain);
            // The host's heap may be nearly full.
            filesByPath.remove(path);
            return type;
        }

        @Override
        public InputStream getResourceAsStream(String path) {
            byte[] bytes = filesByPath.get(path);
            return bytes == null ? null : new ByteArrayInputStream(bytes);
        }
    }
}
