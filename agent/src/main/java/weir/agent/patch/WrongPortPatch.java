package weir.agent.patch;

import java.util.Arrays;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;

/**
 * Keeps a client's NetworkReceive from allocating the size that the first four bytes of another protocol spell (KAFKA-4090). Kafka logs
 * the exception at WARN and tries its other brokers. The new code calls nothing of the agent, so it works in any class loader.
 *
 * <p>The new code follows Kafka's test for a negative size, and repeats the stack map frame of that place.
 */
final class WrongPortPatch extends MethodVisitor implements Opcodes {
    /** The record type, each version from SSL 3.0 on, and the high byte of the length. */
    private static final int[] TLS_ALERTS = {0x15030000, 0x15030100, 0x15030200, 0x15030300, 0x15030400};
    /** "HTTP" and "SSH-". */
    private static final int[] GREETINGS = {0x48545450, 0x5353482d};

    private final Method method;
    private boolean hasMaxSize;
    private boolean isPatched;
    private boolean hasReadSize;
    private int sizeSlot;
    private String exception;

    WrongPortPatch(MethodVisitor next, Method method) {
        super(ASM9, next);
        this.method = method;
    }

    @Override
    public void visitMethodInsn(int opcode, String type, String name, String descriptor, boolean isInterface) {
        super.visitMethodInsn(opcode, type, name, descriptor, isInterface);
        hasReadSize |= name.equals("getInt");
        if (sizeSlot > 0 && type.endsWith("/InvalidReceiveException")) {
            exception = type;
        }
    }

    @Override
    public void visitVarInsn(int opcode, int slot) {
        super.visitVarInsn(opcode, slot);
        if (hasReadSize && sizeSlot == 0 && opcode == ISTORE) {
            sizeSlot = slot;
        }
    }

    @Override
    public void visitFieldInsn(int opcode, String type, String name, String descriptor) {
        super.visitFieldInsn(opcode, type, name, descriptor);
        hasMaxSize |= name.equals("maxSize") && descriptor.equals("I");
    }

    @Override
    public void visitFrame(int type, int localCount, Object[] locals, int stackCount, Object[] stack) {
        super.visitFrame(type, localCount, locals, stackCount, stack);
        if (exception != null && !isPatched) {
            isPatched = true;
            refuse(TLS_ALERTS, "weir: the server responded with a TLS alert; set security.protocol to SSL or SASL_SSL");
            refuse(GREETINGS, "weir: the server responded in HTTP or SSH; check bootstrap.servers and advertised.listeners");
        }
    }

    @Override
    public void visitEnd() {
        if (isPatched && hasMaxSize) {
            method.count();
        }
        super.visitEnd();
    }

    private void refuse(int[] sizes, String message) {
        // Only a client has a maxSize of -1. Its sign masks the size, so a broker's listener keeps Kafka's own check and message.
        mv.visitVarInsn(ALOAD, 0);
        mv.visitFieldInsn(GETFIELD, method.owner, "maxSize", "I");
        mv.visitIntInsn(BIPUSH, Integer.SIZE - 1);
        mv.visitInsn(ISHR);
        mv.visitVarInsn(ILOAD, sizeSlot);
        mv.visitInsn(IAND);
        Label accepted = new Label();
        Label refused = new Label();
        Label[] targets = new Label[sizes.length];
        Arrays.fill(targets, refused);
        mv.visitLookupSwitchInsn(accepted, sizes, targets);
        mv.visitLabel(refused);
        mv.visitFrame(F_SAME, 0, null, 0, null);
        mv.visitTypeInsn(NEW, exception);
        mv.visitInsn(DUP);
        mv.visitLdcInsn(message);
        mv.visitMethodInsn(INVOKESPECIAL, exception, "<init>", "(Ljava/lang/String;)V", false);
        mv.visitInsn(ATHROW);
        mv.visitLabel(accepted);
        mv.visitFrame(F_SAME, 0, null, 0, null);
    }
}
