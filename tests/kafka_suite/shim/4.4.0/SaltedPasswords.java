package weir.suite;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** Lets Java's SCRAM clients reuse a salted password. Some tests log in again every second, and deriving it would take much of that time. */
public final class SaltedPasswords implements Extension {
    public static final Map<String, byte[]> DERIVED = new ConcurrentHashMap<>();

    @Override
    public void always() {
        Main.CLEANUPS.add(DERIVED::clear);
        Agent.edit("org.apache.kafka.common.security.scram.internals.ScramFormatter", type -> {
            String key = "mac.getAlgorithm() + java.util.Arrays.deepToString($args)";
            var derive = type.getDeclaredMethod("hi");
            derive.insertAfter("SaltedPasswords.DERIVED.put(" + key + ", $_);");
            derive.insertBefore("{ Object known = SaltedPasswords.DERIVED.get(" + key + "); if (known != null) return (byte[]) known; }");
        });
    }
}
