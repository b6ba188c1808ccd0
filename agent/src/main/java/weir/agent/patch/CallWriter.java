package weir.agent.patch;

import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import weir.agent.Probe;
import weir.agent.hook.Hook;
import weir.agent.patch.Call.Position;
import weir.agent.patch.Call.Top;

/**
 * Writes a {@link Call} into one method. It removes no instruction, and its only branches are in a handler after the method's own code.
 *
 * <p>A pattern sees an instruction as {@code owner.name(descriptor)}, {@code get field}, {@code put field}, {@code load},
 * {@code subtract} or {@code new byte[]}.
 */
final class CallWriter extends MethodVisitor implements Opcodes {
    private static final String DESCRIPTOR = "(Ljava/lang/Object;JILjava/lang/Object;Ljava/lang/Object;)Ljava/lang/Object;";
    private static final String INTEGER_CLASS = "java/lang/Integer";
    private static final String THROWABLE = "java/lang/Throwable";
    private static final String HANDLE = "java/lang/invoke/MethodHandle";
    private final Call call;
    private final Method method;
    private final Map<String, Integer> slotsByType = new HashMap<>();
    private final Set<Label> tryStarts = new HashSet<>();
    private final Label start = new Label();
    private String castType;
    private boolean hasLocked;
    private boolean isUnderLock;
    private boolean hasMatched;

    CallWriter(Call call, MethodVisitor next, Method method) {
        super(ASM9, next);
        this.call = call;
        this.method = method;
        int slot = method.isStatic ? 0 : 1;
        for (Type type : Type.getArgumentTypes(method.descriptor)) {
            slotsByType.put(type.getInternalName(), slot);
            slot += type.getSize();
        }
    }

    static void box(MethodVisitor code) {
        code.visitMethodInsn(INVOKESTATIC, INTEGER_CLASS, "valueOf", "(I)L" + INTEGER_CLASS + ";", false);
    }

    @Override
    public void visitCode() {
        super.visitCode();
        if (call.position == Position.START) {
            write();
            mv.visitLabel(start);
        }
        if (call.instruction == null) {
            method.count();
        }
    }

    @Override
    public void visitInsn(int opcode) {
        boolean returns = opcode >= IRETURN && opcode <= RETURN;
        if (returns && call.position == Position.RETURN) {
            write();
        } else if (returns && call.end != null) {
            mv.visitInsn(ACONST_NULL);
            writeEnd();
            mv.visitInsn(POP);
        }
        visit(opcode == ISUB ? "subtract" : "", () -> mv.visitInsn(opcode));
    }

    @Override
    public void visitIntInsn(int opcode, int operand) {
        visit(opcode == NEWARRAY && operand == T_BYTE ? "new byte[]" : "", () -> mv.visitIntInsn(opcode, operand));
    }

    @Override
    public void visitVarInsn(int opcode, int slot) {
        if (opcode == ASTORE && castType != null) {
            slotsByType.put(castType, slot);
        }
        visit(opcode <= ALOAD ? "load" : "", () -> mv.visitVarInsn(opcode, slot));
    }

    @Override
    public void visitTypeInsn(int opcode, String type) {
        super.visitTypeInsn(opcode, type);
        castType = opcode == CHECKCAST ? type : null;
    }

    @Override
    public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
        String access = opcode == GETFIELD || opcode == GETSTATIC ? "get " : "put ";
        visit(access + name, () -> mv.visitFieldInsn(opcode, owner, name, descriptor));
    }

    @Override
    public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
        visit(owner + "." + name + descriptor, () -> mv.visitMethodInsn(opcode, owner, name, descriptor, isInterface));
        hasLocked |= name.equals("lock");
    }

    @Override
    public void visitTryCatchBlock(Label from, Label to, Label handler, String type) {
        tryStarts.add(from);
        super.visitTryCatchBlock(from, to, handler, type);
    }

    @Override
    public void visitLabel(Label label) {
        isUnderLock |= hasLocked && tryStarts.contains(label);
        super.visitLabel(label);
    }

    @Override
    public void visitMaxs(int stack, int locals) {
        if (call.end != null) {
            writeHandler();
        }
        super.visitMaxs(stack, locals);
    }

    private void visit(String instruction, Runnable original) {
        castType = null;
        boolean matches = call.instruction != null && !(call.isOnlyFirst && hasMatched) && (isUnderLock || !call.isUnderLock)
            && call.instruction.matcher(instruction).matches();
        if (matches && call.position == Position.BEFORE) {
            write();
        }
        original.run();
        if (matches && call.position == Position.AFTER) {
            write();
        }
        if (matches) {
            hasMatched = true;
            method.count();
        }
    }

    /** Calls the hook. The operand stack has the same shape afterwards. */
    void write() {
        if (call.top == Top.UNUSED) {
            mv.visitInsn(ACONST_NULL);
        } else if (call.top == Top.REPLACED_INT) {
            box(mv);
        } else {
            mv.visitInsn(DUP);
        }
        insertReceiver();
        if (call.top == Top.SHOWN_AS_NUMBER) {
            mv.visitInsn(ACONST_NULL);
            mv.visitInsn(SWAP);
            mv.visitInsn(I2L);
        } else {
            call.number.push(mv, method, slotsByType);
        }
        invoke(call.hook, call.self, call.argument);
        if (call.top == Top.REPLACED_INT) {
            mv.visitTypeInsn(CHECKCAST, INTEGER_CLASS);
            mv.visitMethodInsn(INVOKEVIRTUAL, INTEGER_CLASS, "intValue", "()I", false);
        } else {
            mv.visitInsn(POP);
        }
    }

    /** Replaces the failure on top of the stack with the result of the hook. */
    private void writeEnd() {
        insertReceiver();
        mv.visitInsn(LCONST_0);
        invoke(call.end, Operand.NULL, Operand.NULL);
    }

    /** As the last handler, it sees only what Kafka's own handlers let out. */
    private void writeHandler() {
        Label handler = new Label();
        mv.visitTryCatchBlock(start, handler, handler, null);
        mv.visitLabel(handler);
        mv.visitFrame(F_FULL, 0, new Object[0], 1, new Object[] {THROWABLE});
        writeEnd();
        if (call.recovers) {
            Label fails = new Label();
            mv.visitInsn(DUP);
            mv.visitTypeInsn(INSTANCEOF, THROWABLE);
            mv.visitJumpInsn(IFNE, fails);
            mv.visitTypeInsn(CHECKCAST, Type.getReturnType(method.descriptor).getInternalName());
            mv.visitInsn(ARETURN);
            mv.visitLabel(fails);
            mv.visitFrame(F_FULL, 0, new Object[0], 1, new Object[] {"java/lang/Object"});
        }
        mv.visitTypeInsn(CHECKCAST, THROWABLE);
        mv.visitInsn(ATHROW);
    }

    /** A class that does not see the probe gets its method from the system class loader. That handle goes below the top of the stack. */
    private void insertReceiver() {
        if (!method.seesProbe) {
            String loader = "java/lang/ClassLoader";
            mv.visitMethodInsn(INVOKESTATIC, loader, "getSystemClassLoader", "()L" + loader + ";", false);
            mv.visitLdcInsn(Probe.class.getName());
            mv.visitMethodInsn(INVOKEVIRTUAL, loader, "loadClass", "(Ljava/lang/String;)Ljava/lang/Class;", false);
            mv.visitMethodInsn(INVOKEVIRTUAL, "java/lang/Class", "newInstance", "()Ljava/lang/Object;", false);
            mv.visitMethodInsn(INVOKEINTERFACE, "java/util/function/Supplier", "get", "()Ljava/lang/Object;", true);
            mv.visitTypeInsn(CHECKCAST, HANDLE);
            mv.visitInsn(SWAP);
        }
    }

    private void invoke(Hook hook, Operand self, Operand argument) {
        mv.visitIntInsn(SIPUSH, hook.ordinal());
        self.push(mv, method, slotsByType);
        argument.push(mv, method, slotsByType);
        if (method.seesProbe) {
            mv.visitMethodInsn(INVOKESTATIC, Type.getInternalName(Probe.class), "call", DESCRIPTOR, false);
        } else {
            mv.visitMethodInsn(INVOKEVIRTUAL, HANDLE, "invokeExact", DESCRIPTOR, false);
        }
    }
}
