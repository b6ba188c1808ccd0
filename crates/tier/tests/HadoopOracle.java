import java.io.File;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.stream.Collectors;

import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DFSUtilClient;

/** Writes what Hadoop's client reads from each configuration directory to the file "verdict" in it. */
public class HadoopOracle {
    public static void main(String[] directories) throws Exception {
        for (String name : directories) {
            File directory = new File(name);
            Configuration conf = new Configuration(false);
            // As with HADOOP_CONF_DIR, the directory is on the class path.
            conf.setClassLoader(new URLClassLoader(new URL[] {directory.toURI().toURL()}, null));
            conf.addResource("core-site.xml");
            conf.addResource("hdfs-site.xml");
            java.nio.file.Files.writeString(new File(directory, "verdict").toPath(), orRefused(() -> describe(conf)));
        }
    }

    static String describe(Configuration conf) {
        TreeSet<String> names = new TreeSet<>();
        conf.forEach(entry -> names.add(entry.getKey()));
        StringBuilder text = new StringBuilder();
        for (String name : names) {
            text.append(name + "=" + orRefused(() -> conf.get(name)) + "\n");
        }
        text.append("mode " + orRefused(() -> Integer.toOctalString(FsPermission.getFileDefault().applyUMask(FsPermission.getUMask(conf)).toShort())));
        return text + "\nNameNodes " + orRefused(() -> DFSUtilClient.getHaNnRpcAddresses(conf).getOrDefault("ns", java.util.Map.of()).values().stream()
            .map(address -> address.getHostString() + ":" + address.getPort()).collect(Collectors.joining(",")));
    }

    static String orRefused(Callable<String> read) {
        try {
            return read.call();
        } catch (Exception | StackOverflowError error) {
            return "refused";
        }
    }
}
