package weir.agent.patch;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import weir.agent.hook.Hook;

/**
 * Ends the loop of CompletedFetch.fetchRecords by bytes, without a call for each record. A new local variable has the value of the field
 * bytesRead from which the last parameter, maxRecords, reads as 0. It follows the parameters, so the other variables move by one slot.
 */
final class ReadLoop extends MethodVisitor implements Opcodes {
    private static final String BYTES_READ = "bytesRead";

    private final Method method;
    private final int stopSlot;
    private boolean countsBytes;

    /** Each parameter has one slot. */
    ReadLoop(MethodVisitor next, Method method) {
        super(ASM9, next);
        this.method = method;
        stopSlot = Type.getArgumentCount(method.descriptor) + 1;
    }

    @Override
    public void visitCode() {
        super.visitCode();
        mv.visitLdcInsn(Integer.MAX_VALUE);
        new CallWriter(Call.atStart(Hook.READ).replacesInt().withThis(), mv, method).write();
        pushBytesRead();
        mv.visitInsn(IADD);
        mv.visitVarInsn(ISTORE, stopSlot);
        mv.visitFrame(F_APPEND, 1, new Object[] {INTEGER}, 0, null);
        mv.visitInsn(NOP);
    }

    @Override
    public void visitVarInsn(int opcode, int slot) {
        super.visitVarInsn(opcode, moved(slot));
        if (opcode == ILOAD && slot == stopSlot - 1) {
            // The sign of the difference is the mask. It is right even if the sum has overflowed.
            pushBytesRead();
            mv.visitVarInsn(ILOAD, stopSlot);
            mv.visitInsn(ISUB);
            mv.visitIntInsn(BIPUSH, Integer.SIZE - 1);
            mv.visitInsn(ISHR);
            mv.visitInsn(IAND);
        }
    }

    @Override
    public void visitFieldInsn(int opcode, String type, String name, String descriptor) {
        countsBytes |= opcode == PUTFIELD && name.equals(BYTES_READ) && descriptor.equals("I");
        super.visitFieldInsn(opcode, type, name, descriptor);
    }

    @Override
    public void visitIincInsn(int slot, int increment) {
        super.visitIincInsn(moved(slot), increment);
    }

    @Override
    public void visitLocalVariable(String name, String descriptor, String signature, Label start, Label end, int slot) {
        super.visitLocalVariable(name, descriptor, signature, start, end, moved(slot));
    }

    @Override
    public void visitFrame(int type, int localCount, Object[] locals, int stackCount, Object[] stack) {
        if (type == F_FULL) {
            List<Object> all = new ArrayList<>(Arrays.asList(locals).subList(0, localCount));
            all.add(stopSlot, INTEGER);
            super.visitFrame(type, all.size(), all.toArray(), stackCount, stack);
        } else {
            super.visitFrame(type, localCount, locals, stackCount, stack);
        }
    }

    @Override
    public void visitEnd() {
        if (countsBytes) {
            method.count();
        }
        super.visitEnd();
    }

    private int moved(int slot) {
        return slot < stopSlot ? slot : slot + 1;
    }

    private void pushBytesRead() {
        mv.visitVarInsn(ALOAD, 0);
        mv.visitFieldInsn(GETFIELD, method.owner, BYTES_READ, "I");
    }
}
