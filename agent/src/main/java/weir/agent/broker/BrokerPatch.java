package weir.agent.broker;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.Handle;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import weir.agent.Probe;

/** Makes a broker's classes call the Probe. No patch adds a branch, so the stack map frames stay valid. */
final class BrokerPatch extends ClassVisitor implements Opcodes {
    private static final String PROBE = Type.getInternalName(Probe.class);
    /** The methods of the Probe that the class now calls, once for each call. */
    final List<String> calls = new ArrayList<>();
    private String simpleName;

    BrokerPatch(ClassVisitor next) {
        super(ASM9, next);
    }

    @Override
    public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
        simpleName = name.substring(name.lastIndexOf('/') + 1);
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        return (access & (ACC_STATIC | ACC_BRIDGE)) != 0 ? next : new Sites(simpleName + "." + name + descriptor, next);
    }

    private final class Sites extends MethodVisitor {
        private final String method;
        private final boolean isHandle;
        private final boolean isPoll;
        private final boolean isSearch;

        Sites(String method, MethodVisitor next) {
            super(ASM9, next);
            this.method = method;
            isHandle = method.startsWith("KafkaApis.handle(") && method.matches("[^;]*\\(L[^;]*Request;.*");
            isPoll = method.equals("Selector.poll(J)V");
            isSearch = method.startsWith("RemoteLogManager.lookupTimestamp(");
        }

        @Override
        public void visitCode() {
            super.visitCode();
            if (isHandle) {
                call("handling", 0, 1);
            } else if (isPoll) {
                call("polling", 0);
            }
        }

        @Override
        public void visitInsn(int opcode) {
            if (opcode == RETURN) {
                if (isHandle) {
                    call("handled");
                } else if (method.equals("AbstractFetcherThread.doWork()V")) {
                    call("replicated");
                } else if (method.startsWith("RemoteLogReader.<init>(")) {
                    call("submitting", 0);
                }
            }
            super.visitInsn(opcode);
        }

        @Override
        public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
            if (isPoll && opcode == PUTFIELD && name.equals("outOfMemory") && descriptor.equals("Z")) {
                call("muteWaiting");
                super.visitInsn(IOR);
            }
            super.visitFieldInsn(opcode, owner, name, descriptor);
        }

        @Override
        public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
            boolean allocates = owner.equals("java/nio/ByteBuffer") && name.equals("allocate");
            if (allocates && method.startsWith("RemoteLogInputStream.nextBatch(")) {
                call("atBatch", 0);
            } else if (allocates && method.startsWith("RemoteLogManager.read(")) {
                call("atRecords");
            } else if (simpleName.equals("RemoteLogReader") && opcode == INVOKEVIRTUAL
                    && (owner + "." + name + descriptor).matches(".*/RemoteLogManager\\.read\\(L[^;]*;\\)L.*/FetchDataInfo;")) {
                super.visitVarInsn(ALOAD, 0);
                super.visitLdcInsn(new Handle(H_INVOKEVIRTUAL, owner, name, descriptor, false));
                call("atRead");
                super.visitTypeInsn(CHECKCAST, Type.getReturnType(descriptor).getInternalName());
            } else {
                if (method.startsWith("NetworkReceive.readFrom(L") && name.equals("tryAllocate") && descriptor.startsWith("(I)")) {
                    // The stack has the pool and the size. Only the pool is replaced.
                    super.visitInsn(DUP_X1);
                    call("atReceive", 0, 1);
                    super.visitTypeInsn(CHECKCAST, owner);
                    super.visitInsn(SWAP);
                } else if (isSearch && name.equals("fetchLogSegment")) {
                    call("searching");
                } else if (isSearch && name.equals("closeQuietly")) {
                    call("searched");
                }
                super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
            }
        }

        /** The local variables are the call's last arguments. */
        private void call(String name, int... variables) {
            Method target = Arrays.stream(Probe.class.getMethods()).filter(it -> it.getName().equals(name)).findAny().get();
            boolean isStatic = Modifier.isStatic(target.getModifiers());
            if (!isStatic) {
                super.visitFieldInsn(GETSTATIC, PROBE, "active", Type.getDescriptor(Probe.class));
            }
            for (int variable : variables) {
                super.visitVarInsn(ALOAD, variable);
            }
            super.visitMethodInsn(isStatic ? INVOKESTATIC : INVOKEVIRTUAL, PROBE, name, Type.getMethodDescriptor(target), false);
            calls.add(name);
        }
    }
}
