package weir.agent.window;

import java.util.HashSet;
import java.util.Set;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;

/** Redirects a channel's calls of IOUtil to weir.agent.nio.Calls, and makes Util trim its cache. It adds no branch. */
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
        className = name.substring(Injection.JDK.length());
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public MethodVisitor visitMethod(int access, String method, String descriptor, String signature, String[] exceptions) {
        boolean isStatic = (access & Opcodes.ACC_STATIC) != 0;
        return new MethodVisitor(api, super.visitMethod(access, method, descriptor, signature, exceptions)) {
            @Override
            public void visitCode() {
                super.visitCode();
                if (method.equals("getTemporaryDirectBuffer")) {
                    trim();
                } else if (!isStatic && descriptor.equals("([BII)I") && (method.equals("tryRead") || method.equals("tryWrite"))) {
                    // On JDK 17 and later, the streams of a SocketChannel bypass IOUtil.
                    super.visitVarInsn(Opcodes.ILOAD, 3);
                    super.visitMethodInsn(Opcodes.INVOKESTATIC, Injection.PREFIX + "Window", "clamp", "(I)I", false);
                    super.visitVarInsn(Opcodes.ISTORE, 3);
                }
            }

            @Override
            public void visitInsn(int opcode) {
                if (opcode == Opcodes.RETURN && method.startsWith("offer") && method.endsWith("TemporaryDirectBuffer")) {
                    trim();
                }
                super.visitInsn(opcode);
            }

            @Override
            public void visitMethodInsn(int opcode, String owner, String name, String type, boolean isInterface) {
                if (!owner.equals(Injection.JDK + "IOUtil") || !name.equals("read") && !name.equals("write")) {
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

            private void trim() {
                super.visitMethodInsn(Opcodes.INVOKESTATIC, Injection.PREFIX + "Cache", "trim", "()V", false);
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
