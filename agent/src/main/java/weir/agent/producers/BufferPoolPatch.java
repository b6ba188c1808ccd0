package weir.agent.producers;

import java.util.HashSet;
import java.util.Set;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import weir.agent.ProducerProbe;
import weir.agent.core.Patcher;

/**
 * Makes a producer's BufferPool call the probe before it allocates, and after it has taken a buffer back. Each call is inside the try
 * block that releases the pool's lock, and adds no branch.
 */
final class BufferPoolPatch extends ClassVisitor implements Opcodes {
    private final boolean seesProbe;
    private final Set<String> unpatched = new HashSet<>();
    private int methods;

    BufferPoolPatch(ClassLoader loader, ClassVisitor next) {
        super(ASM9, next);
        seesProbe = Patcher.sees(loader, ProducerProbe.class);
    }

    /** A shaded jar has another prefix. */
    static boolean appliesTo(String name) {
        return name.endsWith("/clients/producer/internals/BufferPool");
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        // Release 4.4 has allocateChunks too.
        boolean allocates = name.startsWith("allocate") && descriptor.startsWith("(IJ)");
        if (!allocates && !(name + descriptor).equals("deallocate(Ljava/nio/ByteBuffer;I)V")) {
            return next;
        }
        methods++;
        unpatched.add(name);
        return new Call(next, name, allocates);
    }

    @Override
    public void visitEnd() {
        if (methods < 2 || !unpatched.isEmpty()) {
            throw new UnsupportedOperationException("it does not allocate under a lock (supported: kafka-clients 2.8 to 4.4)");
        }
        super.visitEnd();
    }

    private final class Call extends MethodVisitor {
        private final String method;
        private final boolean allocates;
        private final Set<Label> tryStarts = new HashSet<>();
        private boolean isLocked;
        private boolean isInTry;

        Call(MethodVisitor next, String method, boolean allocates) {
            super(ASM9, next);
            this.method = method;
            this.allocates = allocates;
        }

        @Override
        public void visitTryCatchBlock(Label start, Label end, Label handler, String type) {
            tryStarts.add(start);
            super.visitTryCatchBlock(start, end, handler, type);
        }

        @Override
        public void visitLabel(Label label) {
            isInTry |= isLocked && tryStarts.contains(label);
            super.visitLabel(label);
        }

        @Override
        public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
            isLocked |= name.equals("lock");
            super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
        }

        @Override
        public void visitVarInsn(int opcode, int slot) {
            callOnceIf(allocates);
            super.visitVarInsn(opcode, slot);
        }

        @Override
        public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
            callOnceIf(name.equals("waiters"));
            super.visitFieldInsn(opcode, owner, name, descriptor);
        }

        private void callOnceIf(boolean isPlace) {
            if (isPlace && isInTry && unpatched.remove(method)) {
                Patcher.pushNew(mv, ProducerProbe.class, seesProbe);
                mv.visitVarInsn(ALOAD, 0);
                mv.visitInsn(ICONST_2);
                mv.visitIntInsn(NEWARRAY, T_LONG);
                if (allocates) {
                    mv.visitInsn(DUP);
                    mv.visitInsn(ICONST_0);
                    mv.visitVarInsn(ILOAD, 1);
                    mv.visitInsn(I2L);
                    mv.visitInsn(LASTORE);
                    mv.visitInsn(DUP);
                    mv.visitInsn(ICONST_1);
                    mv.visitVarInsn(LLOAD, 2);
                    mv.visitInsn(LASTORE);
                }
                String descriptor = "(Ljava/lang/Object;Ljava/lang/Object;)V";
                mv.visitMethodInsn(INVOKEINTERFACE, "java/util/function/BiConsumer", "accept", descriptor, true);
            }
        }
    }
}
