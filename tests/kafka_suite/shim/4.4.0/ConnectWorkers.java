package weir.suite;

/** Lets Connect find its plug-ins by their manifests, because each worker would otherwise scan all jars of the suite. */
public final class ConnectWorkers implements Extension {
    private static final String RUNTIME = "org.apache.kafka.connect.runtime.";

    @Override
    public void always() {
        Agent.replace(RUNTIME + "WorkerConfig", "pluginDiscovery", "return " + RUNTIME + "isolation.PluginDiscoveryMode.SERVICE_LOAD;");
    }
}
