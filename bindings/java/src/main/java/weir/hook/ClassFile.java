package weir.hook;

import java.io.IOException;
import java.util.HashSet;
import java.util.Set;
import java.util.function.UnaryOperator;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import org.objectweb.asm.commons.ClassRemapper;
import org.objectweb.asm.commons.Remapper;

/** Searches and changes a class file. It reads only classes that the JVM is about to run. */
final class ClassFile {
    private final ClassReader reader;

    ClassFile(byte[] file) {
        reader = new ClassReader(file);
    }

    /** The names of the classes and methods that the file refers to, and its strings. */
    Set<String> texts() {
        Set<String> texts = new HashSet<>();
        rename(text -> {
            texts.add(text);
            return text;
        });
        return texts;
    }

    /** The file with {@code change} applied to the names of classes and methods, and to strings. */
    byte[] rename(UnaryOperator<String> change) {
        Remapper names = new Remapper(Opcodes.ASM9) {
            @Override
            public String map(String name) {
                return change.apply(name);
            }

            @Override
            public String mapMethodName(String owner, String name, String descriptor) {
                return change.apply(name);
            }

            @Override
            public Object mapValue(Object value) {
                return value instanceof String ? change.apply((String) value) : super.mapValue(value);
            }
        };
        return rewrite(next -> new ClassRemapper(next, names));
    }

    /** The file in which the one call that starts with {@code call}, as owner.name(descriptor), goes to a static method instead. */
    byte[] redirect(String call, String newOwner, String newName, String newDescriptor) throws IOException {
        int[] calls = {0};
        byte[] file = rewrite(next -> new ClassVisitor(Opcodes.ASM9, next) {
            @Override
            public MethodVisitor visitMethod(int access, String method, String type, String signature, String[] exceptions) {
                return new MethodVisitor(api, super.visitMethod(access, method, type, signature, exceptions)) {
                    @Override
                    public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
                        // The receiver becomes the first argument.
                        boolean fits = Type.getArgumentCount(descriptor) + 1 == Type.getArgumentCount(newDescriptor);
                        if (opcode == Opcodes.INVOKEVIRTUAL && fits && (owner + "." + name + descriptor).startsWith(call)) {
                            calls[0]++;
                            super.visitMethodInsn(Opcodes.INVOKESTATIC, newOwner, newName, newDescriptor, false);
                        } else {
                            super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
                        }
                    }
                };
            }
        });
        if (calls[0] != 1) {
            throw new IOException("expected one call to replace with " + newName + ", found " + calls[0]);
        }
        return file;
    }

    byte[] rewrite(UnaryOperator<ClassVisitor> change) {
        ClassWriter writer = new ClassWriter(0);
        reader.accept(change.apply(writer), 0);
        return writer.toByteArray();
    }
}
