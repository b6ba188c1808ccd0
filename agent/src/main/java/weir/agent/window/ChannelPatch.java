package weir.agent.window;

import java.util.HashSet;
import java.util.Set;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;

/** Redirects a channel's calls of IOUtil to Calls, and hooks Cache into Util and IOUtil, and Shortage into Bits. It adds no branch. */
final class ChannelPatch extends ClassVisitor {
    private final Set<String> knownCalls;
    private final Set<String> patched = new HashSet<>();
    private String className;

    /** {@code knownCalls} has the name and descriptor of each method of Calls. */
    ChannelPatch(ClassVisitor next, Set<String> knownCalls) {
        super(Opcodes.ASM9, next);
        this.knownCalls = knownCalls;
    }

    @Override
    public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
        className = name;
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public MethodVisitor visitMethod(int access, String method, String descriptor, String signature, String[] exceptions) {
        boolean isStatic = (access & Opcodes.ACC_STATIC) != 0;
        return new MethodVisitor(api, super.visitMethod(access, method, descriptor, signature, exceptions)) {
            private boolean returnsSeveralBuffers;

            @Override
            public void visitCode() {
                super.visitCode();
                if (method.equals("getTemporaryDirectBuffer")) {
                    callCache("trimFirst", "()V");
                } else if (isStatic && method.equals("free") && descriptor.equals("(Ljava/nio/ByteBuffer;)V")) {
                    super.visitVarInsn(Opcodes.ALOAD, 0);
                    callCache("owner", "(Ljava/nio/ByteBuffer;)Ljava/nio/ByteBuffer;");
                    super.visitVarInsn(Opcodes.ASTORE, 0);
                } else if (!isStatic && descriptor.equals("([BII)I") && (method.equals("tryRead") || method.equals("tryWrite"))) {
                    // On JDK 17 and later, the streams of a SocketChannel bypass IOUtil.
                    super.visitVarInsn(Opcodes.ILOAD, 3);
                    super.visitMethodInsn(Opcodes.INVOKESTATIC, Injection.PREFIX + "Window", "clamp", "(I)I", false);
                    super.visitVarInsn(Opcodes.ISTORE, 3);
                }
            }

            @Override
            public void visitInsn(int opcode) {
                if (opcode == Opcodes.RETURN && method.equals("offerFirstTemporaryDirectBuffer")
                        || returnsSeveralBuffers && (opcode == Opcodes.LRETURN || opcode == Opcodes.ATHROW)) {
                    callCache("trim", "()V");
                }
                super.visitInsn(opcode);
            }

            @Override
            public void visitMethodInsn(int opcode, String owner, String name, String type, boolean isInterface) {
                returnsSeveralBuffers |= name.equals("offerLastTemporaryDirectBuffer");
                if (method.equals("reserveMemory") && descriptor.startsWith("(J") && name.equals("sleep")) {
                    super.visitMethodInsn(opcode, owner, name, type, isInterface);
                    super.visitVarInsn(Opcodes.LLOAD, 0);
                    super.visitMethodInsn(Opcodes.INVOKESTATIC, Injection.PREFIX + "Shortage", "report", "(J)V", false);
                    patched.add(method);
                    return;
                } else if (owner.equals(className) || !owner.equals(Injection.JDK + "IOUtil") || !name.matches("read|write")) {
                    super.visitMethodInsn(opcode, owner, name, type, isInterface);
                    return;
                }
                String withChannel = type.replace(")", "Ljava/lang/Object;)");
                if (isStatic || !knownCalls.contains(name + withChannel)) {
                    throw new UnsupportedOperationException(method + " calls IOUtil." + name + type);
                }
                super.visitVarInsn(Opcodes.ALOAD, 0);
                super.visitMethodInsn(opcode, Injection.PREFIX + "Calls", name, withChannel, false);
                patched.add(name + type);
            }

            private void callCache(String name, String type) {
                super.visitMethodInsn(Opcodes.INVOKESTATIC, Injection.PREFIX + "Cache", name, type, false);
                patched.add(method);
            }
        };
    }

    @Override
    public void visitEnd() {
        if (patched.size() != WindowPart.HOOKS_BY_CLASS.get(className)) {
            throw new UnsupportedOperationException(
                "it has " + patched.size() + " kinds of call to patch, not " + WindowPart.HOOKS_BY_CLASS.get(className));
        }
        super.visitEnd();
    }
}
