package weir.agent.consumers;

import java.util.Set;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import weir.agent.FetchProbe;
import weir.agent.core.Patcher;

/** Writes calls of the probe into a method. They have no branch. */
abstract class ProbeCalls extends MethodVisitor implements Opcodes {
    private static final String OBJECT = "java/lang/Object";
    private static final String BOX = "java/lang/Integer";

    private final boolean seesProbe;
    private final Set<Event> written;

    ProbeCalls(MethodVisitor next, boolean seesProbe, Set<Event> written) {
        super(ASM9, next);
        this.seesProbe = seesProbe;
        this.written = written;
    }

    /** Shows the probe the object on top of the stack. */
    final void show(Event event, int argumentSlot) {
        mv.visitInsn(DUP);
        call(event, argumentSlot);
        mv.visitInsn(POP);
    }

    /** Replaces the int on top of the stack with the probe's result. */
    final void replaceInt(Event event, int argumentSlot) {
        mv.visitMethodInsn(INVOKESTATIC, BOX, "valueOf", "(I)L" + BOX + ";", false);
        call(event, argumentSlot);
        mv.visitTypeInsn(CHECKCAST, BOX);
        mv.visitMethodInsn(INVOKEVIRTUAL, BOX, "intValue", "()I", false);
    }

    final void announce(Event event, int argumentSlot) {
        mv.visitInsn(ACONST_NULL);
        call(event, argumentSlot);
        mv.visitInsn(POP);
    }

    private void call(Event event, int argumentSlot) {
        written.add(event);
        Patcher.pushNew(mv, FetchProbe.class, seesProbe);
        mv.visitInsn(SWAP);
        mv.visitInsn(ICONST_3);
        mv.visitTypeInsn(ANEWARRAY, OBJECT);
        for (int index = 0; index < 3; index++) {
            mv.visitInsn(DUP);
            mv.visitInsn(ICONST_0 + index);
            if (index == 0) {
                mv.visitLdcInsn(event.name());
            } else {
                mv.visitVarInsn(ALOAD, index == 1 ? 0 : argumentSlot);
            }
            mv.visitInsn(AASTORE);
        }
        String descriptor = "(L" + OBJECT + ";L" + OBJECT + ";)L" + OBJECT + ";";
        mv.visitMethodInsn(INVOKEINTERFACE, "java/util/function/BiFunction", "apply", descriptor, true);
    }
}
