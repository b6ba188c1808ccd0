package weir.agent.cli;

import java.io.IOException;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;
import weir.agent.core.Options;
import weir.agent.core.StatusProperty;
import weir.agent.core.Text;

/** The commands attach, status and detach. */
public final class Main {
    private static final int TIMEOUT_SECONDS = 120;
    private static final String USAGE = String.join("\n",
        "usage: java -jar weir-agent.jar attach PID [OPTIONS]   start the agent in a running JVM",
        "       java -jar weir-agent.jar status PID             show the limits and what uses them",
        "       java -jar weir-agent.jar detach PID             restore the JVM's classes",
        "       java -javaagent:weir-agent.jar[=OPTIONS] ...    start a JVM with the agent",
        "",
        "OPTIONS, separated by commas:",
        "  memory=SIZE|auto|off   limit a broker's requests or an application's fetches; a SIZE also limits its producers",
        "  hold=DURATION|off      with memory, stop consumers for up to this time while the heap is full, such as 5m (default off)",
        "  window=SIZE|off        the most heap bytes in one system call (default up to " + (new Options("").windowBytes() >> 20) + "MiB)",
        "  requests=SIZE|off      record a broker's requests and remote reads from this size (default 1MiB)",
        "  heap=SIZE|off          limit only a broker's requests and remote reads (default: the value of memory)",
        "",
        "A SIZE has a form such as 256MiB, 256m or 256MB.",
        "The exit code is 1 if the command or a part of the agent has failed, and 2 for wrong arguments.");

    private Main() {}

    public static void main(String[] arguments) throws InterruptedException {
        String line = String.join(" ", arguments);
        if (line.matches("help|(.* )?(-h|--help)")) {
            System.out.println(USAGE);
            return;
        } else if (arguments.length < 2 || !line.matches("(attach|status|detach) [1-9][0-9]{0,8}|attach [1-9][0-9]{0,8} \\S*")) {
            exit(2, USAGE);
        }
        String options = arguments.length > 2 ? arguments[2] : "";
        try {
            new Options(options);
            FutureTask<Integer> command = new FutureTask<>(() -> run(arguments[0], arguments[1], options));
            new Thread(command).start();
            System.exit(command.get(TIMEOUT_SECONDS, TimeUnit.SECONDS));
        } catch (IllegalArgumentException e) {
            exit(2, "error: " + e.getMessage());
        } catch (ExecutionException e) {
            exit(1, "error: " + Text.reason(e.getCause()));
        } catch (TimeoutException e) {
            exit(1, "error: no response within " + TIMEOUT_SECONDS + " s; the command may still take effect, so run status later");
        }
    }

    private static int run(String command, String pid, String options) throws Exception {
        Target target = new Target(pid);
        Connection connection = connect(target, pid);
        String status = connection.agentProperties().getProperty(StatusProperty.NAME);
        if (command.equals("attach") || command.equals("detach") && status != null) {
            Path jar = Paths.get(Main.class.getProtectionDomain().getCodeSource().getLocation().toURI());
            target.requireVisible(jar);
            connection.loadAgent(jar.toString(), command.equals("attach") ? options : command);
            status = connection.agentProperties().getProperty(StatusProperty.NAME);
            if (status == null) {
                throw new IOException("the agent did not start; the standard error of process " + pid + " has the reason");
            }
        }
        if (status == null) {
            System.out.println("weir-agent is not loaded in process " + pid);
            return command.equals("detach") ? 0 : 1;
        }
        System.out.println(status.replaceAll("[^\\n\\p{Print}]", "?"));
        return Pattern.compile("(?m)^\\w+: failed").matcher(status).find() ? 1 : 0;
    }

    /** The attach API is the last choice: it signals repeatedly, hides the causes of errors, and may look in the wrong /tmp. */
    private static Connection connect(Target target, String pid) throws Exception {
        if (target.isHotSpot()) {
            Path socket = target.startListener();
            if (AttachSocket.isAvailable()) {
                return new AttachSocket(socket);
            }
        }
        Connection api = target.isInOwnContainer() ? AttachApi.connect(pid) : null;
        if (api == null) {
            throw new IOException("this command needs the JVM's own JDK in its container or, for HotSpot, Java 16 or later, or perl");
        }
        return api;
    }

    private static void exit(int code, String message) {
        System.err.println(message);
        System.exit(code);
    }
}
