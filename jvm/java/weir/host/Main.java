package weir.host;

import java.io.ByteArrayInputStream;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.slf4j.LoggerFactory;
import weir.host.Parent.Request;
import weir.host.Parent.Status;

/** A child of weir: starts one program, passes requests to it, and halts when weir is gone. */
public final class Main {
    private Main() {}

    public static void main(String[] program) {
        Parent parent = new Parent();
        System.setIn(new ByteArrayInputStream(new byte[0]));
        Executors.newSingleThreadScheduledExecutor()
            .scheduleWithFixedDelay(() -> parent.respond(Parent.HEARTBEAT_ID, Status.DONE), 0, 1, TimeUnit.SECONDS);
        try {
            run(parent, program[0]);
        } catch (Throwable error) {
            parent.fail(Parent.START_ID, Status.FAILED, error);
        } finally {
            Runtime.getRuntime().halt(1);
        }
    }

    private static void run(Parent parent, String program) throws Exception {
        Request start = parent.read();
        List<String> arguments = new ArrayList<>();
        for (int count = start.body.getInt(); count > 0; count--) {
            arguments.add(start.string());
        }
        Map<String, String> properties = new HashMap<>();
        for (int count = start.body.getInt(); count > 0; count--) {
            properties.put(start.string(), start.string());
        }
        // Log4j reads its configuration from this jar, which is removed after startup.
        LoggerFactory.getLogger(Main.class);
        PluginHost plugin = null;
        if (program.equals("controller_process")) {
            Controller.start(parent, properties);
        } else if (program.equals("storage_tool")) {
            Controller.format(arguments, properties);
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
