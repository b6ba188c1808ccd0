package weir.hook;

import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.function.UnaryOperator;

/** Reads and changes the constants of a class file (JVMS chapter 4). It reads only classes that the JVM is about to run. */
final class ClassFile {
    static final int ALOAD_1 = 0x2b;
    static final int ALOAD_3 = 0x2d;

    private static final int INVOKEVIRTUAL = 0xb6;
    private static final int INVOKESTATIC = 0xb8;
    private static final int UTF8 = 1;
    private static final int CLASS = 7;
    private static final int METHOD = 10;
    private static final int NAME_AND_TYPE = 12;
    private static final int COUNT_AT = 8;
    /** The size of a constant after its tag, by tag. Those of 8 bytes take two indexes. */
    private static final int[] SIZES = {0, 2, 0, 4, 4, 8, 8, 2, 2, 4, 4, 4, 4, 0, 0, 3, 2, 4, 4, 2, 2};

    private final ByteBuffer bytes;
    /** The position of each constant's tag, or 0 for an unused index. */
    private final int[] constants;
    private final int poolEnd;

    ClassFile(byte[] file) throws IOException {
        bytes = ByteBuffer.wrap(file.clone());
        constants = new int[bytes.getChar(COUNT_AT)];
        int at = COUNT_AT + 2;
        for (int index = 1; index < constants.length; index++) {
            int tag = Byte.toUnsignedInt(bytes.get(at));
            if (tag >= SIZES.length || SIZES[tag] == 0) {
                throw new IOException("unknown constant tag " + tag);
            }
            constants[index] = at;
            at += 1 + SIZES[tag] + (tag == UTF8 ? bytes.getChar(at + 1) : 0);
            index += SIZES[tag] / 8;
        }
        poolEnd = at;
    }

    /** The index of the constant that refers to a method, or 0. */
    int findMethod(String owner, String name, String descriptorStart) {
        for (int index = 1; index < constants.length; index++) {
            if (is(index, METHOD) && text(field(field(index, 0), 0)).equals(owner)) {
                int signature = field(index, 1);
                if (text(field(signature, 0)).equals(name) && text(field(signature, 1)).startsWith(descriptorStart)) {
                    return index;
                }
            }
        }
        return 0;
    }

    /** The file in which the one virtual call of {@code method} after the instruction {@code before} calls a static method instead. */
    byte[] redirect(int before, int method, String owner, String name, String descriptor) throws IOException {
        int first = constants.length;
        int calls = 0;
        for (int at = poolEnd; at + 4 <= bytes.limit(); at++) {
            if (bytes.getInt(at) == (before << 24 | INVOKEVIRTUAL << 16 | method)) {
                bytes.putInt(at, before << 24 | INVOKESTATIC << 16 | first + 5);
                calls++;
            }
        }
        if (calls != 1) {
            throw new IOException("expected one call to replace with " + name + ", found " + calls);
        }
        bytes.putChar(COUNT_AT, (char) (first + 6));
        ByteArrayOutputStream file = new ByteArrayOutputStream();
        DataOutputStream out = new DataOutputStream(file);
        out.write(bytes.array(), 0, poolEnd);
        for (String text : new String[] {owner, name, descriptor}) {
            out.write(UTF8);
            out.writeUTF(text);
        }
        out.write(CLASS);
        out.writeShort(first);
        out.write(NAME_AND_TYPE);
        out.writeInt((first + 1) << 16 | first + 2);
        out.write(METHOD);
        out.writeInt((first + 3) << 16 | first + 4);
        out.write(bytes.array(), poolEnd, bytes.limit() - poolEnd);
        return file.toByteArray();
    }

    /** The file with {@code change} applied to all names and strings. It may add and remove only ASCII. */
    byte[] rename(UnaryOperator<String> change) throws IOException {
        ByteArrayOutputStream file = new ByteArrayOutputStream();
        DataOutputStream out = new DataOutputStream(file);
        int copied = 0;
        for (int index = 1; index < constants.length; index++) {
            if (is(index, UTF8)) {
                String renamed = change.apply(text(index));
                out.write(bytes.array(), copied, constants[index] + 1 - copied);
                out.writeShort(renamed.length());
                out.writeBytes(renamed);
                copied = constants[index] + 3 + field(index, 0);
            }
        }
        out.write(bytes.array(), copied, bytes.limit() - copied);
        return file.toByteArray();
    }

    /** The file with more constants, which end before the index {@code count}, and with {@code rest} after them. */
    byte[] withConstants(int count, byte[] added, byte[] rest) {
        ByteBuffer file = ByteBuffer.allocate(poolEnd + added.length + rest.length);
        return file.put(bytes.array(), 0, poolEnd).put(added).put(rest).putChar(COUNT_AT, (char) count).array();
    }

    /** The index that a new constant would have. */
    int constantCount() {
        return constants.length;
    }

    ByteBuffer afterConstants() {
        return bytes.duplicate().position(poolEnd);
    }

    boolean hasText(String wanted) {
        for (int index = 1; index < constants.length; index++) {
            if (is(index, UTF8) && text(index).equals(wanted)) {
                return true;
            }
        }
        return false;
    }

    private boolean is(int index, int tag) {
        return constants[index] > 0 && bytes.get(constants[index]) == tag;
    }

    private int field(int index, int number) {
        return bytes.getChar(constants[index] + 1 + 2 * number);
    }

    String text(int index) {
        return new String(bytes.array(), constants[index] + 3, field(index, 0), StandardCharsets.ISO_8859_1);
    }
}
