package weir.agent.patch;

import java.util.Map;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;

/** An argument of a hook that is a constant, a local variable or a field. */
interface Operand {
    Operand NULL = (code, method, slots) -> code.visitInsn(Opcodes.ACONST_NULL);
    Operand ZERO = (code, method, slots) -> code.visitInsn(Opcodes.LCONST_0);
    Operand THIS = local(0);

    /** {@code slotsByType} has the latest parameter or cast variable of each class. */
    void push(MethodVisitor code, Method method, Map<String, Integer> slotsByType);

    static Operand local(int slot) {
        return (code, method, slots) -> code.visitVarInsn(Opcodes.ALOAD, slot);
    }

    /** The variable whose class has a name with this end. */
    static Operand localOf(String suffix) {
        return (code, method, slots) -> code.visitVarInsn(Opcodes.ALOAD, slots.entrySet().stream()
            .filter(entry -> entry.getKey().endsWith(suffix)).findAny()
            .orElseThrow(() -> new UnsupportedOperationException(method.name + " has no variable of the class " + suffix)).getValue());
    }

    static Operand boxedInt(int slot) {
        return (code, method, slots) -> {
            code.visitVarInsn(Opcodes.ILOAD, slot);
            CallWriter.box(code);
        };
    }

    static Operand intLocal(int slot) {
        return (code, method, slots) -> {
            code.visitVarInsn(Opcodes.ILOAD, slot);
            code.visitInsn(Opcodes.I2L);
        };
    }

    static Operand longLocal(int slot) {
        return (code, method, slots) -> code.visitVarInsn(Opcodes.LLOAD, slot);
    }

    /** The row must list the field among the members that it reads. */
    static Operand field(String name, String descriptor) {
        return (code, method, slots) -> {
            code.visitVarInsn(Opcodes.ALOAD, 0);
            code.visitFieldInsn(Opcodes.GETFIELD, method.owner, name, descriptor);
            if (descriptor.equals("I")) {
                code.visitInsn(Opcodes.I2L);
            }
        };
    }
}
