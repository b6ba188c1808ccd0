package weir.hook;

import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.lang.reflect.Modifier;
import java.nio.ByteBuffer;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Gives a KafkaConsumer of a release before 3.7 the form that later ones have: its constructor asks {@link OldConsumers} for a delegate,
 * which each public method calls. All fields and signatures stay. The new code has no branch, so it needs no stack map (JVMS 4.7.4).
 */
final class Forwarder {
    /** It is not "delegate", because frameworks take a field of that name for a sign of release 3.7. */
    private static final String FIELD = "weirDelegate";
    private static final String OBJECT = "java/lang/Object";
    private static final String LOADER = "java/lang/ClassLoader";
    private static final Pattern PARAMETER = Pattern.compile("L[^;]+;|[^L]");
    private static final int ACC_SYNTHETIC = 0x1000;
    private static final int ACONST_NULL = 0x01;
    private static final int ICONST_0 = 0x03;
    private static final int LDC_W = 0x13;
    private static final int LLOAD = 0x16;
    private static final int ALOAD = 0x19;
    private static final int ALOAD_0 = 0x2a;
    private static final int AASTORE = 0x53;
    private static final int DUP = 0x59;
    private static final int LRETURN = 0xad;
    private static final int ARETURN = 0xb0;
    private static final int RETURN = 0xb1;
    private static final int GETFIELD = 0xb4;
    private static final int PUTFIELD = 0xb5;
    private static final int INVOKEVIRTUAL = 0xb6;
    private static final int INVOKESPECIAL = 0xb7;
    private static final int INVOKESTATIC = 0xb8;
    private static final int INVOKEINTERFACE = 0xb9;
    private static final int ANEWARRAY = 0xbd;
    private static final int CHECKCAST = 0xc0;
    private static final int UTF8 = 1;
    private static final int CLASS = 7;
    private static final int STRING = 8;
    private static final int FIELD_REFERENCE = 9;
    private static final int METHOD = 10;
    private static final int INTERFACE_METHOD = 11;
    private static final int NAME_AND_TYPE = 12;
    /** The stack and the local variables of each new method, which is enough for any. */
    private static final int SLOTS = 8;

    private final ClassFile file;
    private final ByteBuffer in;
    private final String consumer;
    private final String constructor;
    private final ByteArrayOutputStream added = new ByteArrayOutputStream();
    private final DataOutputStream constants = new DataOutputStream(added);
    private final int field;
    private int constantCount;
    private boolean hasConstructor;

    private Forwarder(ClassFile file, String kafka) throws IOException {
        this.file = file;
        in = file.afterConstants();
        constantCount = file.constantCount();
        consumer = kafka + "/clients/consumer/Consumer";
        constructor = "(L" + kafka + Relocation.CONFIG + ";" + ("L" + kafka + "/common/serialization/Deserializer;").repeat(2) + ")V";
        field = member(FIELD_REFERENCE, kafka + Relocation.CONSUMER, FIELD, "L" + consumer + ";");
    }

    static byte[] apply(ClassFile file, String kafka) throws IOException {
        return new Forwarder(file, kafka).write();
    }

    private byte[] write() throws IOException {
        ByteArrayOutputStream rest = new ByteArrayOutputStream();
        DataOutputStream out = new DataOutputStream(rest);
        // The flags, the class and its superclass precede the interfaces.
        out.write(read(8 + 2 * in.getChar(in.position() + 6)));
        int fields = in.getChar();
        out.writeShort(fields + 1);
        for (; fields > 0; fields--) {
            int flags = in.getChar();
            // The hook sets some of the fields by reflection.
            out.writeShort(Modifier.isStatic(flags) ? flags : flags & ~Modifier.FINAL);
            out.write(read(4));
            copyAttributes(out, null);
        }
        out.writeShort(Modifier.PRIVATE | Modifier.FINAL | ACC_SYNTHETIC);
        out.writeShort(text(FIELD));
        out.writeShort(text("L" + consumer + ";"));
        out.writeShort(0);
        int methods = in.getChar();
        out.writeShort(methods);
        for (; methods > 0; methods--) {
            int at = in.position();
            out.write(read(6));
            copyAttributes(out, code(in.getChar(at), file.text(in.getChar(at + 2)), file.text(in.getChar(at + 4))));
        }
        out.write(read(in.remaining()));
        if (!hasConstructor) {
            throw new IOException("it has no constructor " + constructor);
        }
        return file.withConstants(constantCount, added.toByteArray(), rest.toByteArray());
    }

    /** Copies the attributes of a field or a method. A {@code code} that is not null replaces the method's. */
    private void copyAttributes(DataOutputStream out, byte[] code) throws IOException {
        int count = in.getChar();
        out.writeShort(count);
        for (; count > 0; count--) {
            int name = in.getChar();
            byte[] content = read(in.getInt());
            if (code != null && file.text(name).equals("Code")) {
                // The last four bytes say that it has no exception handler and no attribute.
                content = ByteBuffer.allocate(code.length + 12).putInt(SLOTS << 16 | SLOTS).putInt(code.length).put(code).array();
            }
            out.writeShort(name);
            out.writeInt(content.length);
            out.write(content);
        }
    }

    /** A method's new instructions, or null if it keeps its own. */
    private byte[] code(int flags, String name, String descriptor) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        DataOutputStream code = new DataOutputStream(bytes);
        if (name.equals("<init>") && descriptor.equals(constructor)) {
            hasConstructor = true;
            code.write(ALOAD_0);
            instruction(code, INVOKESPECIAL, member(METHOD, OBJECT, "<init>", "()V"));
            code.write(ALOAD_0);
            createDelegate(code);
            instruction(code, CHECKCAST, type(consumer));
            instruction(code, PUTFIELD, field);
        } else if (Modifier.isPublic(flags) && !Modifier.isStatic(flags) && !name.equals("<init>")) {
            code.write(ALOAD_0);
            instruction(code, GETFIELD, field);
            int slots = loadParameters(code, descriptor);
            instruction(code, INVOKEINTERFACE, member(INTERFACE_METHOD, consumer, name, descriptor));
            code.writeShort(slots << 8);
        } else {
            return null;
        }
        String result = descriptor.substring(descriptor.indexOf(')') + 1);
        code.write(result.equals("V") ? RETURN : isLong(result) ? LRETURN : ARETURN);
        return bytes.toByteArray();
    }

    /** Calls {@link OldConsumers#invoke} by way of the JDK's classes alone, because Kafka's class loader may not see this jar. */
    private void createDelegate(DataOutputStream code) throws IOException {
        instruction(code, INVOKESTATIC, member(METHOD, LOADER, "getSystemClassLoader", "()L" + LOADER + ";"));
        instruction(code, LDC_W, constant(STRING, text(OldConsumers.class.getName())));
        instruction(code, INVOKEVIRTUAL, member(METHOD, LOADER, "loadClass", "(Ljava/lang/String;)Ljava/lang/Class;"));
        instruction(code, INVOKEVIRTUAL, member(METHOD, "java/lang/Class", "newInstance", "()L" + OBJECT + ";"));
        code.write(new byte[] {ALOAD_0, ACONST_NULL, ICONST_0 + 3});
        instruction(code, ANEWARRAY, type(OBJECT));
        for (byte index = 0; index < 3; index++) {
            code.write(new byte[] {DUP, (byte) (ICONST_0 + index), ALOAD, (byte) (index + 1), AASTORE});
        }
        String descriptor = String.format("(L%1$s;Ljava/lang/reflect/Method;[L%1$s;)L%1$s;", OBJECT);
        instruction(code, INVOKEINTERFACE, member(INTERFACE_METHOD, "java/lang/reflect/InvocationHandler", "invoke", descriptor));
        code.writeShort(4 << 8);
    }

    /** Returns the number of slots that the receiver and the parameters take. */
    private static int loadParameters(DataOutputStream code, String descriptor) throws IOException {
        int slot = 1;
        for (Matcher parameter = PARAMETER.matcher(descriptor.substring(1, descriptor.indexOf(')'))); parameter.find();) {
            boolean isLong = isLong(parameter.group());
            code.write(isLong ? LLOAD : ALOAD);
            code.write(slot);
            slot += isLong ? 2 : 1;
        }
        return slot;
    }

    /** The consumer's methods take and return only objects and longs. */
    private static boolean isLong(String type) throws IOException {
        if (!type.equals("J") && !type.startsWith("L")) {
            throw new IOException("a method has the unexpected type " + type);
        }
        return type.equals("J");
    }

    private static void instruction(DataOutputStream code, int opcode, int constant) throws IOException {
        code.write(opcode);
        code.writeShort(constant);
    }

    private byte[] read(int size) {
        byte[] bytes = new byte[size];
        in.get(bytes);
        return bytes;
    }

    private int text(String text) throws IOException {
        constants.write(UTF8);
        constants.writeUTF(text);
        return constantCount++;
    }

    private int type(String name) throws IOException {
        return constant(CLASS, text(name));
    }

    private int member(int tag, String owner, String name, String descriptor) throws IOException {
        return constant(tag, type(owner), constant(NAME_AND_TYPE, text(name), text(descriptor)));
    }

    private int constant(int tag, int... references) throws IOException {
        constants.write(tag);
        for (int reference : references) {
            constants.writeShort(reference);
        }
        return constantCount++;
    }
}
