package weir.hook;

import java.io.IOException;
import java.lang.reflect.Field;

/** Where one copy of kafka-clients has its classes. A shaded jar, such as Flink's SQL connector, moves them to another package. */
final class Relocation {
    static final String CONSUMER = "/clients/consumer/KafkaConsumer";
    static final String CONFIG = "/clients/consumer/ConsumerConfig";
    static final Relocation NONE = new Relocation("org/apache/kafka", "org/slf4j", true);

    private static final String DELEGATE = "/clients/consumer/internals/ConsumerDelegate";

    /** The packages that stand for org/apache/kafka and org/slf4j. */
    final String kafka;
    private final String slf4j;
    /** Releases before 3.7 lack the interface ConsumerDelegate, so Consumer takes its place. */
    private final boolean hasDelegate;

    private Relocation(String kafka, String slf4j, boolean hasDelegate) {
        this.kafka = kafka;
        this.slf4j = slf4j;
        this.hasDelegate = hasDelegate;
    }

    /** That of the class {@code name}, if it ends with {@code suffix}, and otherwise null. */
    static Relocation of(String name, String suffix) {
        boolean matches = name != null && name.endsWith(suffix);
        return matches ? new Relocation(name.substring(0, name.length() - suffix.length()), NONE.slf4j, true) : null;
    }

    /** That of a ConsumerConfig class. The type of its superclass's logger tells whether SLF4J has moved too. */
    static Relocation of(Class<?> config) {
        String kafka = of(config.getName().replace('.', '/'), CONFIG).kafka;
        boolean hasDelegate = Creators.findDefined((kafka + DELEGATE).replace('/', '.'), config.getClassLoader()) != null;
        for (Field field : config.getSuperclass().getDeclaredFields()) {
            if (field.getType().getName().endsWith(".Logger")) {
                return new Relocation(kafka, Jdk.packageOf(field.getType()).replace('.', '/'), hasDelegate);
            }
        }
        return new Relocation(kafka, NONE.slf4j, hasDelegate);
    }

    boolean isNone() {
        return kafka.equals(NONE.kafka) && slf4j.equals(NONE.slf4j) && hasDelegate;
    }

    /** A class file of this jar, linked with this copy. Like a shading tool, it also changes class names in strings. */
    byte[] apply(byte[] file) throws IOException {
        if (isNone()) {
            return file;
        }
        String delegate = hasDelegate ? DELEGATE : "/clients/consumer/Consumer";
        return new ClassFile(file).rename(text -> move(move(text, NONE.slf4j, slf4j), NONE.kafka, kafka).replace(DELEGATE, delegate));
    }

    private static String move(String text, String from, String to) {
        return text.replace(from + "/", to + "/").replace(from.replace('/', '.') + ".", to.replace('/', '.') + ".");
    }
}
