import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** Runs Checks, or -Dchecks=CLASS, once for each class path, each in a loader of its own: `system|platform PATH[,PATH...] ARGUMENTS`. */
public final class InChildLoader {
    public static void main(String[] args) throws Exception {
        ClassLoader parent = args[0].equals("system") ? ClassLoader.getSystemClassLoader() : ClassLoader.getPlatformClassLoader();
        for (String classPath : args[1].split(",")) {
            List<URL> urls = new ArrayList<>();
            for (String entry : classPath.split(":")) {
                urls.add(Path.of(entry).toUri().toURL());
            }
            ClassLoader loader = new URLClassLoader(urls.toArray(new URL[0]), parent);
            Thread.currentThread().setContextClassLoader(loader);
            loader.loadClass(System.getProperty("checks", "Checks")).getMethod("main", String[].class).invoke(null, (Object) Arrays.copyOfRange(args, 2, args.length));
        }
    }
}
