package weir.agent.cli;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.AccessDeniedException;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** The process to attach to, as /proc shows it. It may be in another container. */
final class Target {
    private static final int LISTENER_TIMEOUT_SECONDS = 30;
    /** Only Java 8 has a directory for the architecture. */
    private static final Pattern JAVA_8_LIBRARY = Pattern.compile("/lib/\\w+/(server|client)/libjvm\\.so");
    private static final Pattern ROOT_IS_MAPPED = Pattern.compile("(?m)^ *0 +0 ");
    private static final String ROOT = "0";
    private final String pid;
    private final Path proc;
    private final ProcessStatus status;
    /** The lines of the memory map that name the JVM's own libraries. */
    private final String libraries;
    private final Path socket;
    private final Path trigger;

    /** Refuses a process that is no JVM, or would not respond to this user. */
    Target(String pid) throws IOException {
        this.pid = pid;
        proc = Paths.get("/proc", pid);
        try {
            status = new ProcessStatus(proc);
        } catch (NoSuchFileException e) {
            throw new IOException("there is no process " + pid + " in /proc", e);
        } catch (FileSystemException e) {
            throw new IOException("no access to process " + pid + ": run this command as the JVM's user and group", e);
        }
        try (Stream<String> maps = Files.lines(proc.resolve("maps"), StandardCharsets.ISO_8859_1)) {
            libraries = maps.filter(line -> line.contains("/libjvm.so") || line.contains("/libj9vm")).collect(Collectors.joining("\n"));
        } catch (AccessDeniedException e) {
            throw new IOException("no access to process " + pid + ": " + userAdvice() + ", or as root if it has Linux capabilities", e);
        }
        if (!pid.equals(status.pid()) || libraries.isEmpty()) {
            throw new IOException("process " + pid + " is not a JVM");
        } else if (status.isStopped()) {
            throw new IOException("process " + pid + " is stopped: resume it with kill -CONT, or end its debugger");
        } else if (!acceptsThisUser()) {
            throw new IOException("process " + pid + " accepts only its own user and group: " + userAdvice());
        }
        socket = proc.resolve("root/tmp/.java_pid" + status.innerPid());
        trigger = proc.resolve("root/tmp/.attach_pid" + status.innerPid());
    }

    /** OpenJ9 has another attach protocol. */
    boolean isHotSpot() {
        return !libraries.contains("/libj9vm");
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
            if (!status.handlesSigquit()) {
                throw new IOException("process " + pid + " does not handle SIGQUIT: it is still starting, or has disabled attaching");
            } else if (disablesAttach()) {
                throw new IOException("process " + pid + " runs with -XX:+DisableAttachMechanism: restart it with -javaagent");
            }
            createTrigger();
            if (new ProcessBuilder("sh", "-c", "kill -QUIT " + pid).inheritIO().start().waitFor() != 0) {
                throw new IOException("cannot signal process " + pid + ": " + userAdvice());
            }
            for (int waitedMs = 0; !Files.exists(socket); waitedMs += 20) {
                if (waitedMs > 1000 * LISTENER_TIMEOUT_SECONDS) {
                    throw new IOException("process " + pid + " did not open " + socket + " within " + LISTENER_TIMEOUT_SECONDS
                        + " s: check that it can write to its /tmp and runs without -XX:+DisableAttachMechanism;"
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

    /** A JVM ignores a trigger file of another user, and then takes the signal as a request for a thread dump. */
    private void createTrigger() throws IOException {
        try {
            Files.deleteIfExists(trigger);
            Files.createFile(trigger).toFile().deleteOnExit();
        } catch (FileAlreadyExistsException e) {
            // Another command is attaching at this moment.
        } catch (FileSystemException e) {
            String reason = e instanceof NoSuchFileException ? "No such directory"
                : e instanceof AccessDeniedException ? "Permission denied" : e.getReason();
            throw new IOException("cannot create " + trigger + " (" + reason + "): a JVM needs a writable /tmp for attaching,"
                + " whatever java.io.tmpdir is; give it one, or restart it with -javaagent", e);
        }
    }

    /** Releases after Java 8 also accept the root of their own user namespace. */
    private boolean acceptsThisUser() throws IOException {
        Path self = Paths.get("/proc/self");
        ProcessStatus own = new ProcessStatus(self);
        if (own.uid().equals(status.uid()) && own.gid().equals(status.gid())) {
            return true;
        }
        String users = readOrEmpty(proc.resolve("uid_map"));
        boolean hasSameRoot = users.equals(readOrEmpty(self.resolve("uid_map"))) || ROOT_IS_MAPPED.matcher(users).find();
        return own.uid().equals(ROOT) && hasSameRoot && !JAVA_8_LIBRARY.matcher(libraries).find();
    }

    private String userAdvice() throws IOException {
        return "run this command as user " + Files.getOwner(proc).getName() + " (setpriv --reuid=" + status.uid()
            + " --regid=" + status.gid() + " --clear-groups java -jar ...)";
    }

    /** If the options name both forms of the flag, only an attempt can tell. */
    private boolean disablesAttach() {
        String options = readOrEmpty(proc.resolve("cmdline")) + Stream.of(readOrEmpty(proc.resolve("environ")).split("\0"))
            .filter(variable -> variable.matches("(?s)(JAVA_TOOL|JDK_JAVA|_JAVA)_OPTIONS=.*")).collect(Collectors.joining(" "));
        return options.contains("-XX:+DisableAttachMechanism") && !options.contains("-XX:-DisableAttachMechanism");
    }

    private static String readOrEmpty(Path file) {
        try {
            return new String(Files.readAllBytes(file), StandardCharsets.ISO_8859_1);
        } catch (IOException e) {
            return "";
        }
    }
}
