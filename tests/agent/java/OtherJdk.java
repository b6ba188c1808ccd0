import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.nio.charset.StandardCharsets;
import java.security.ProtectionDomain;

/** An agent that stands in for an unknown JDK: a pipe's channel calls an overload of IOUtil that no release has. */
public final class OtherJdk implements ClassFileTransformer {
    public static void premain(String options, Instrumentation jvm) {
        jvm.addTransformer(new OtherJdk());
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> loaded, ProtectionDomain domain, byte[] bytes) {
        if (!"sun/nio/ch/SinkChannelImpl".equals(name)) {
            return null;
        }
        return new String(bytes, StandardCharsets.ISO_8859_1).replace("ByteBuffer;IILsun", "ByteBuffer;ISLsun").getBytes(StandardCharsets.ISO_8859_1);
    }
}
