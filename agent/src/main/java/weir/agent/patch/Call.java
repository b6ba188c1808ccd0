package weir.agent.patch;

import java.util.regex.Pattern;
import org.objectweb.asm.MethodVisitor;
import weir.agent.hook.Hook;

/** The usual edit: it says where a method calls a hook, and with which arguments. {@link CallWriter} writes the code. */
final class Call implements Place.Edit {
    final Hook hook;
    final Position position;
    /** It matches an instruction, in the form that {@link CallWriter} describes. */
    Pattern instruction;
    /** The hook for every end of the method, or null. */
    Hook end;
    /** Whether the hook {@link #end} can turn a failure into a result. */
    boolean recovers;
    /** Only the first match in each method counts. */
    boolean isOnlyFirst;
    /** Only an instruction within the try block that follows a call of lock counts. */
    boolean isUnderLock;
    Top top = Top.UNUSED;
    Operand number = Operand.ZERO;
    Operand self = Operand.NULL;
    Operand argument = Operand.NULL;

    /** A method counts as one match for START and RETURN. */
    enum Position { START, RETURN, BEFORE, AFTER }

    /** What the hook does with the top of the operand stack. */
    enum Top { UNUSED, SHOWN_AS_VALUE, SHOWN_AS_NUMBER, REPLACED_INT }

    private Call(Hook hook, Position position) {
        this.hook = hook;
        this.position = position;
    }

    static Call atStart(Hook hook) {
        return new Call(hook, Position.START);
    }

    static Call around(Hook start, Hook end) {
        Call call = atStart(start);
        call.end = end;
        return call;
    }

    static Call atReturn(Hook hook) {
        return new Call(hook, Position.RETURN);
    }

    static Call before(String instruction, Hook hook) {
        return new Call(hook, Position.BEFORE).at(instruction);
    }

    static Call after(String instruction, Hook hook) {
        return new Call(hook, Position.AFTER).at(instruction);
    }

    Call with(Operand selfOperand, Operand argumentOperand) {
        self = selfOperand;
        argument = argumentOperand;
        return this;
    }

    Call withThis() {
        return with(Operand.THIS, Operand.NULL);
    }

    Call number(Operand operand) {
        number = operand;
        return this;
    }

    Call seesValue() {
        top = Top.SHOWN_AS_VALUE;
        return this;
    }

    Call seesNumber() {
        top = Top.SHOWN_AS_NUMBER;
        return this;
    }

    Call replacesInt() {
        top = Top.REPLACED_INT;
        return this;
    }

    Call recovering() {
        recovers = true;
        return this;
    }

    Call onlyFirst() {
        isOnlyFirst = true;
        return this;
    }

    Call underLock() {
        isUnderLock = true;
        return this;
    }

    private Call at(String pattern) {
        instruction = Pattern.compile(pattern);
        return this;
    }

    @Override
    public MethodVisitor wrap(MethodVisitor next, Method method) {
        return new CallWriter(this, next, method);
    }

    @Override
    public String toString() {
        return hook.name();
    }
}
