package weirtest;

import com.github.luben.zstd.Zstd;
import java.io.File;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import org.apache.kafka.common.config.ConfigData;
import org.apache.kafka.common.config.provider.ConfigProvider;

/** A config provider for the files below its parameter `root`. It records its calls in root/calls, and misbehaves as root/fault says. */
public final class Vault implements ConfigProvider {
    private Path root;
    private String password;

    @Override
    public void configure(Map<String, ?> parameters) {
        root = Path.of((String) parameters.get("root"));
        password = (String) parameters.get("password");
        record("configure " + new TreeMap<>(parameters));
    }

    @Override
    public ConfigData get(String path) {
        throw new UnsupportedOperationException("a broker always names the keys");
    }

    @Override
    public ConfigData get(String path, Set<String> keys) {
        record("get " + path + " " + new TreeSet<>(keys));
        Map<String, String> values = new HashMap<>();
        try {
            for (String key : keys) {
                if (Files.exists(root.resolve(path).resolve(key))) {
                    values.put(key, Files.readString(root.resolve(path).resolve(key)));
                }
            }
            misbehave(values);
        } catch (IOException | InterruptedException error) {
            throw new IllegalStateException(error);
        }
        return new ConfigData(values);
    }

    private void misbehave(Map<String, String> values) throws IOException, InterruptedException {
        switch (fault()) {
            case "throw" -> throw new IllegalStateException("the vault refuses " + password);
            case "hang" -> Thread.sleep(Long.MAX_VALUE);
            case "exit" -> {
                System.err.println(values);
                // The process inherits the socket to weir.
                new ProcessBuilder("sleep", "600").inheritIO().start();
                System.exit(7);
            }
            case "fill" -> {
                List<byte[]> held = new ArrayList<>();
                while (true) {
                    held.add(new byte[1 << 20]);
                }
            }
            case "large" -> values.replaceAll((key, value) -> "x".repeat(1 << 20) + value);
            case "litter" -> {
                System.out.println(values);
                new PrintStream(new FileOutputStream(FileDescriptor.out)).println(values.toString().repeat(20));
                new Thread(Vault::sleep).start();
                Runtime.getRuntime().addShutdownHook(new Thread(Vault::sleep));
                Files.writeString(root.resolve("pid"), String.valueOf(new ProcessBuilder("sleep", "600").inheritIO().start().pid()));
                Files.writeString(root.resolve("litter"), File.createTempFile("vault", null).getPath());
                // The codec unpacks its native library into the temporary directory.
                Zstd.compress(new byte[1]);
            }
            default -> { }
        }
    }

    @Override
    public void close() throws IOException {
        record("close");
        if (fault().equals("litter")) {
            throw new IOException("cannot close");
        } else if (fault().equals("hang in close")) {
            sleep();
        }
    }

    private static void sleep() {
        try {
            Thread.sleep(Long.MAX_VALUE);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }

    private String fault() throws IOException {
        return Files.readString(root.resolve("fault"));
    }

    private void record(String call) {
        try {
            Files.writeString(root.resolve("calls"), call + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        } catch (IOException error) {
            throw new IllegalStateException(error);
        }
    }
}
