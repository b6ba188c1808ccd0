package weir.suite;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javassist.CtMethod;
import javassist.Modifier;

/** Replaces Kafka's MiniKdc, which takes seconds to start in every test, with one KDC of MIT for the whole JVM. */
public final class Kerberos implements Extension {
    private static final String CONFIGURATION = """
        [libdefaults]
         default_realm = EXAMPLE.COM
         dns_lookup_kdc = false
         dns_canonicalize_hostname = false
         qualify_shortname = ""
         udp_preference_limit = 1
        [realms]
         EXAMPLE.COM = {
          kdc = 127.0.0.1:%2$d
          kdc_listen = 127.0.0.1:%2$d
          kdc_tcp_listen = 127.0.0.1:%2$d
          database_name = %1$s/database
          key_stash_file = %1$s/stash
          max_renewable_life = 7d
         }
        [logging]
         default = FILE:%1$s/log
        """;
    private static final Map<String, String> ENVIRONMENT = new HashMap<>();
    private static final Map<List<String>, byte[]> KEYTABS = new HashMap<>();
    private static Path directory;

    @Override
    public void always() {
        Agent.edit("org.apache.kafka.security.minikdc.MiniKdc", type -> {
            type.getMethod("start", "()V").setBody("Kerberos.start();");
            type.getMethod("createPrincipal", "(Ljava/io/File;Ljava/util/List;)V").setBody("Kerberos.writeKeytab($1, $2);");
            // Only those two call the private methods, which the JVM cannot verify without ApacheDS.
            for (CtMethod method : type.getDeclaredMethods())
                if (Modifier.isPrivate(method.getModifiers())) type.removeMethod(method);
        });
    }

    @Override
    public void withWeir() {
        Node.beforeStart((node, properties) -> node.environment.putAll(ENVIRONMENT));
    }

    public static void start() throws Exception {
        if (directory != null) return;
        directory = Files.createTempDirectory("kdc");
        String file = Files.writeString(directory.resolve("krb5.conf"), CONFIGURATION.formatted(directory, WeirProcess.freePort())).toString();
        ENVIRONMENT.putAll(Map.of("KRB5_CONFIG", file, "KRB5_KDC_PROFILE", file, "KRB5RCACHEDIR", directory.toString()));
        run("/usr/sbin/kdb5_util", "create", "-s", "-P", "master");
        // The KDC detaches once it listens, and ends with the JVM's namespace of process ids.
        run("/usr/sbin/krb5kdc");
        System.setProperty("java.security.krb5.conf", file);
        Class.forName("sun.security.krb5.Config").getMethod("refresh").invoke(null);
    }

    public static void writeKeytab(File file, List<String> principals) throws Exception {
        if (!KEYTABS.containsKey(principals)) {
            Path keytab = directory.resolve(KEYTABS.size() + ".keytab");
            for (String principal : principals) {
                run("/usr/sbin/kadmin.local", "-q", "addprinc -randkey " + principal);
                run("/usr/sbin/kadmin.local", "-q", "ktadd -norandkey -k " + keytab + " " + principal);
            }
            KEYTABS.put(principals, Files.readAllBytes(keytab));
        }
        Files.write(file.toPath(), KEYTABS.get(principals));
    }

    private static void run(String... command) throws IOException, InterruptedException {
        Path output = directory.resolve("output");
        var builder = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(output.toFile());
        builder.environment().putAll(ENVIRONMENT);
        if (builder.start().waitFor() != 0) throw new IOException(command[0] + " failed: " + Files.readString(output));
    }
}
