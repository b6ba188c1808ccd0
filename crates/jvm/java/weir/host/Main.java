package weir.host;

import java.io.ByteArrayInputStream;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import weir.host.Parent.Request;
import weir.host.Parent.Status;

/** A child of weir: starts one program, passes requests to it, and halts when weir is gone. */
public final class Main {
    private Main() {}

    public static void main(String[] commandLine) {
        Parent parent = new Parent();
        System.setIn(new ByteArrayInputStream(new byte[0]));
        Executors.newSingleThreadScheduledExecutor()
            .scheduleWithFixedDelay(() -> parent.respond(Parent.HEARTBEAT_ID, Status.DONE), 0, 1, TimeUnit.SECONDS);
        try {
            run(parent, commandLine);
        } catch (Throwable error) {
            parent.fail(Parent.START_ID, Status.FAILED, error);
        } finally {
            Runtime.getRuntime().halt(1);
        }
    }

    private static void run(Parent parent, String[] commandLine) throws Exception {
        String program = commandLine[0];
        Request start = parent.read();
        if (program.equals("config_providers")) {
            ConfigProviders.serve(parent, start);
            return;
        }
        List<String> arguments = start.list();
        Map<String, String> properties = start.map();
        PluginHost plugin = null;
        if (program.equals("controller_process")) {
            Controller.start(parent, properties);
        } else if (program.equals("storage_tool")) {
            Controller.format(arguments, commandLine[1]);
        } else {
            plugin = new PluginHost(parent, arguments, properties);
        }
        parent.respond(start.id, Status.DONE);
        while (true) {
            // Only a plug-in gets further requests.
            Request request = parent.read();
            plugin.submit(request);
        }
    }
}
