package weir.agent.requests;

import java.util.Arrays;
import java.util.List;
import java.util.function.Consumer;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import weir.agent.Probe;
import weir.agent.core.Patcher;

/** Makes KafkaApis.handle and RemoteLogManager.asyncRead call the Probe first. */
final class BrokerPatch extends ClassVisitor {
    static final List<String> CLASSES = Arrays.asList(
        "kafka/server/KafkaApis", "kafka/log/remote/RemoteLogManager", "org/apache/kafka/server/log/remote/storage/RemoteLogManager");
    private static final String PROBE = Type.getInternalName(Probe.class);
    private static final String CALLBACK = Type.getDescriptor(Consumer.class);
    private boolean isApis;
    private boolean patched;

    BrokerPatch(ClassLoader loader, ClassVisitor next) {
        super(Opcodes.ASM9, next);
        if (!Patcher.sees(loader, Probe.class)) {
            throw new UnsupportedOperationException("its class loader does not see the agent");
        }
    }

    @Override
    public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
        isApis = name.equals(CLASSES.get(0));
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        boolean matches = isApis ? name.equals("handle") && descriptor.matches("\\(L[^;]*Request;.*")
            : name.equals("asyncRead") && descriptor.matches("\\(L[^;]*;" + CALLBACK + ".*");
        if (!matches || (access & (Opcodes.ACC_STATIC | Opcodes.ACC_BRIDGE)) != 0) {
            return next;
        }
        patched = true;
        return new MethodVisitor(api, next) {
            @Override
            public void visitCode() {
                super.visitCode();
                if (isApis) {
                    visitVarInsn(Opcodes.ALOAD, 0);
                    visitVarInsn(Opcodes.ALOAD, 1);
                    visitMethodInsn(Opcodes.INVOKESTATIC, PROBE, "request", "(Ljava/lang/Object;Ljava/lang/Object;)V", false);
                } else {
                    visitVarInsn(Opcodes.ALOAD, 1);
                    visitVarInsn(Opcodes.ALOAD, 2);
                    visitMethodInsn(Opcodes.INVOKESTATIC, PROBE, "remoteRead", "(Ljava/lang/Object;" + CALLBACK + ")" + CALLBACK, false);
                    visitVarInsn(Opcodes.ASTORE, 2);
                }
            }
        };
    }

    @Override
    public void visitEnd() {
        // A RemoteLogManager may predate remote reads.
        if (isApis && !patched) {
            throw new UnsupportedOperationException("it has no method handle(Request)");
        }
        super.visitEnd();
    }
}
