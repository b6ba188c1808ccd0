package weir.agent.patch;

import java.util.HashSet;
import java.util.Set;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;

/** Redirects a channel's calls of IOUtil to Calls, and hooks Cache into Util and IOUtil, and Shortage into Bits. It adds no branch. */
final class ChannelPatch extends MethodVisitor {
    /** The window defines its classes with this prefix before it checks or patches the JDK. */
    private static final String INJECTED = "sun/nio/ch/Weir";
    private final Method method;
    private boolean returnsSeveralBuffers;

    ChannelPatch(MethodVisitor next, Method method) {
        super(Opcodes.ASM9, next);
        this.method = method;
    }

    @Override
    public void visitCode() {
        super.visitCode();
        if (method.name.equals("getTemporaryDirectBuffer")) {
            callCache("trimFirst", "()V");
        } else if (method.isStatic && method.name.equals("free") && method.descriptor.equals("(Ljava/nio/ByteBuffer;)V")) {
            super.visitVarInsn(Opcodes.ALOAD, 0);
            callCache("owner", "(Ljava/nio/ByteBuffer;)Ljava/nio/ByteBuffer;");
            super.visitVarInsn(Opcodes.ASTORE, 0);
        } else if (!method.isStatic && method.descriptor.equals("([BII)I")
                && (method.name.equals("tryRead") || method.name.equals("tryWrite"))) {
            // On JDK 17 and later, the streams of a SocketChannel bypass IOUtil.
            super.visitVarInsn(Opcodes.ILOAD, 3);
            super.visitMethodInsn(Opcodes.INVOKESTATIC, INJECTED + "Window", "clamp", "(I)I", false);
            super.visitVarInsn(Opcodes.ISTORE, 3);
        }
    }

    @Override
    public void visitInsn(int opcode) {
        if (opcode == Opcodes.RETURN && method.name.equals("offerFirstTemporaryDirectBuffer")
                || returnsSeveralBuffers && (opcode == Opcodes.LRETURN || opcode == Opcodes.ATHROW)) {
            callCache("trim", "()V");
        }
        super.visitInsn(opcode);
    }

    @Override
    public void visitMethodInsn(int opcode, String owner, String name, String type, boolean isInterface) {
        returnsSeveralBuffers |= name.equals("offerLastTemporaryDirectBuffer");
        if (method.name.equals("reserveMemory") && method.descriptor.startsWith("(J") && name.equals("sleep")) {
            super.visitMethodInsn(opcode, owner, name, type, isInterface);
            super.visitVarInsn(Opcodes.LLOAD, 0);
            super.visitMethodInsn(Opcodes.INVOKESTATIC, INJECTED + "Shortage", "report", "(J)V", false);
            method.countOnce(method.name);
            return;
        } else if (owner.equals(method.owner) || !owner.equals("sun/nio/ch/IOUtil") || !name.matches("read|write")) {
            super.visitMethodInsn(opcode, owner, name, type, isInterface);
            return;
        }
        String withChannel = type.replace(")", "Ljava/lang/Object;)");
        if (method.isStatic || !KnownCalls.ALL.contains(name + withChannel)) {
            throw new UnsupportedOperationException(method.name + " calls IOUtil." + name + type);
        }
        super.visitVarInsn(Opcodes.ALOAD, 0);
        super.visitMethodInsn(opcode, INJECTED + "Calls", name, withChannel, false);
        method.countOnce(name + type);
    }

    private void callCache(String name, String type) {
        super.visitMethodInsn(Opcodes.INVOKESTATIC, INJECTED + "Cache", name, type, false);
        method.countOnce(method.name);
    }

    /** The name and descriptor of each method of Calls. */
    private static final class KnownCalls {
        static final Set<String> ALL = new HashSet<>();

        static {
            try {
                Class<?> calls = Class.forName(INJECTED.replace('/', '.') + "Calls", false, null);
                for (java.lang.reflect.Method call : calls.getDeclaredMethods()) {
                    ALL.add(call.getName() + Type.getMethodDescriptor(call));
                }
            } catch (ClassNotFoundException e) {
                throw new IllegalStateException(e);
            }
        }
    }
}
