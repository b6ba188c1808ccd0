package weir.agent.cli;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Paths;
import java.util.Properties;

/** Attaches through com.sun.tools.attach, which only a JDK has. */
final class AttachApi implements Connection {
    private final Class<?> api;
    private final Object jvm;

    private AttachApi(Class<?> api, String pid) throws ReflectiveOperationException {
        this.api = api;
        jvm = api.getMethod("attach", String.class).invoke(null, pid);
    }

    /** Returns null on a JRE. */
    static Connection connect(String pid) throws ReflectiveOperationException, IOException {
        URL tools = Paths.get(System.getProperty("java.home")).resolveSibling("lib/tools.jar").toUri().toURL();
        try {
            return new AttachApi(Class.forName("com.sun.tools.attach.VirtualMachine", true, new URLClassLoader(new URL[] {tools})), pid);
        } catch (ClassNotFoundException e) {
            return null;
        }
    }

    @Override
    public Properties agentProperties() throws ReflectiveOperationException {
        return (Properties) api.getMethod("getAgentProperties").invoke(jvm);
    }

    @Override
    public void loadAgent(String jar, String options) throws ReflectiveOperationException {
        try {
            api.getMethod("loadAgent", String.class, String.class).invoke(jvm, jar, options);
        } catch (InvocationTargetException e) {
            // Java 8 and later releases cannot parse each other's response to a load, even to one that has succeeded.
            if (!String.valueOf(e.getCause().getMessage()).matches("0|Non-numeric value found.*")) {
                throw e;
            }
        }
    }
}
