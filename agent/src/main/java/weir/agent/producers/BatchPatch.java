package weir.agent.producers;

import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import weir.agent.ProducerProbe;
import weir.agent.core.Patcher;

/** Makes a ProducerBatch call the probe when it has no room for a record. The same thread then allocates the next batch. */
final class BatchPatch extends ClassVisitor implements Opcodes {
    private final boolean seesProbe;

    BatchPatch(ClassLoader loader, ClassVisitor next) {
        super(ASM9, next);
        seesProbe = Patcher.sees(loader, ProducerProbe.class);
    }

    static boolean appliesTo(String name) {
        return name.endsWith("/clients/producer/internals/ProducerBatch");
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        return !name.equals("closeForRecordAppends") ? next : new MethodVisitor(ASM9, next) {
            @Override
            public void visitCode() {
                super.visitCode();
                Patcher.pushNew(mv, ProducerProbe.class, seesProbe);
                mv.visitVarInsn(ALOAD, 0);
                mv.visitMethodInsn(INVOKEINTERFACE, "java/util/function/Consumer", "accept", "(Ljava/lang/Object;)V", true);
            }
        };
    }
}
