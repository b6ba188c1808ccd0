package weir.agent.cli;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;

/** The fields of /proc/PID/status that decide whether an attach can work. */
final class ProcessStatus {
    private static final int SIGQUIT_MASK = 1 << 2;
    private static final int EFFECTIVE_ID_COLUMN = 2;
    private final Map<String, String[]> rows = new HashMap<>();

    ProcessStatus(Path proc) throws IOException {
        for (String line : Files.readAllLines(proc.resolve("status"), StandardCharsets.ISO_8859_1)) {
            String[] words = line.trim().split("\\s+");
            rows.put(words[0], words);
        }
    }

    /** For the directory of a thread, this is the id of its process. */
    String pid() {
        return rows.get("Tgid:")[1];
    }

    /** The id in the process's own namespace. */
    String innerPid() {
        String[] ids = rows.get("NSpid:");
        return ids == null ? pid() : ids[ids.length - 1];
    }

    String uid() {
        return rows.get("Uid:")[EFFECTIVE_ID_COLUMN];
    }

    String gid() {
        return rows.get("Gid:")[EFFECTIVE_ID_COLUMN];
    }

    boolean isStopped() {
        return rows.get("State:")[1].equalsIgnoreCase("T");
    }

    /** SIGQUIT ends any other process. */
    boolean handlesSigquit() {
        String[] caught = rows.get("SigCgt:");
        return caught != null && (Long.parseUnsignedLong(caught[1], 16) & SIGQUIT_MASK) != 0;
    }
}
