package weir.agent.cli;

import java.io.BufferedReader;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.HashMap;
import java.util.Map;

/** The process to attach to, as /proc shows it. It may be in another container. */
final class Target {
    private static final int SIGQUIT_MASK = 1 << 2;
    private static final int LISTENER_TIMEOUT_SECONDS = 30;
    private final String pid;
    private final Path proc;
    private final Path socket;
    private final Path trigger;

    /** Refuses any process that the SIGQUIT of an attach could end. */
    Target(String pid) throws IOException {
        this.pid = pid;
        proc = Paths.get("/proc", pid);
        Map<String, String> status = new HashMap<>();
        try {
            for (String line : Files.readAllLines(proc.resolve("status"), StandardCharsets.ISO_8859_1)) {
                String[] words = line.split("\\s+");
                status.put(words[0], words[words.length - 1]);
            }
            try (BufferedReader maps = Files.newBufferedReader(proc.resolve("maps"), StandardCharsets.ISO_8859_1)) {
                if (!pid.equals(status.get("Tgid:")) || maps.lines().noneMatch(line -> line.contains("/libjvm.so"))) {
                    throw new IOException("process " + pid + " is not a JVM");
                }
            }
        } catch (NoSuchFileException e) {
            throw new IOException("there is no process " + pid + " in /proc", e);
        } catch (AccessDeniedException e) {
            throw new IOException("no access to process " + pid + ": run this command as the JVM's user and group,"
                + " or as root if the JVM has Linux capabilities", e);
        }
        String innerPid = status.getOrDefault("NSpid:", pid);
        socket = proc.resolve("root/tmp/.java_pid" + innerPid);
        trigger = proc.resolve("root/tmp/.attach_pid" + innerPid);
        if (!Files.exists(socket) && (Long.parseUnsignedLong(status.getOrDefault("SigCgt:", "0"), 16) & SIGQUIT_MASK) == 0) {
            throw new IOException("process " + pid + " does not handle SIGQUIT: it is still starting, or has disabled attaching");
        }
    }

    /** Whether the process has this command's /tmp and process ids. A systemd unit with PrivateTmp does not. */
    boolean isInOwnContainer() throws IOException {
        return socket.endsWith(".java_pid" + pid) && Files.isSameFile(socket.getParent(), Paths.get("/tmp"));
    }

    void requireVisible(Path jar) throws IOException {
        if (jar.toString().contains("=")) {
            throw new IOException("a JVM cannot load an agent whose path contains '=': move " + jar);
        } else if (!Files.exists(proc.resolve("root" + jar))) {
            throw new IOException("process " + pid + " does not see " + jar + ": copy the jar to that path in its container");
        }
    }

    /** Returns the socket of the attach listener, which a JVM starts if it finds the trigger file at a SIGQUIT. */
    Path startListener() throws IOException, InterruptedException {
        if (!Files.exists(socket)) {
            if (!Files.exists(trigger, LinkOption.NOFOLLOW_LINKS)) {
                Files.createFile(trigger).toFile().deleteOnExit();
            }
            if (new ProcessBuilder("sh", "-c", "kill -QUIT " + pid).inheritIO().start().waitFor() != 0) {
                throw new IOException("cannot signal process " + pid + ": run this command as the JVM's user and group");
            }
            for (int waitedMs = 0; !Files.exists(socket); waitedMs += 20) {
                if (waitedMs > 1000 * LISTENER_TIMEOUT_SECONDS) {
                    throw new IOException("process " + pid + " did not open " + socket + " within " + LISTENER_TIMEOUT_SECONDS
                        + " s: run this command as the JVM's user, and check for -XX:+DisableAttachMechanism;"
                        + " Java 8 needs a restart if that file was deleted");
                }
                Thread.sleep(20);
            }
        }
        if (!Files.getOwner(socket, LinkOption.NOFOLLOW_LINKS).equals(Files.getOwner(proc)) || Files.isSymbolicLink(socket)) {
            throw new IOException(socket + " does not belong to process " + pid + ": remove it");
        }
        return socket;
    }
}
