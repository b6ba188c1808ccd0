package weir.agent.sizes;

import java.lang.reflect.Method;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import weir.agent.SizeProbe;

/** Inserts the calls of the sites into one class. The only new branch is a handler that uses no local variable. */
class SizePatch extends ClassVisitor implements Opcodes {
    static final String NEW_BYTE_ARRAY = "newarray byte";
    private static final String PROBE = Type.getInternalName(SizeProbe.class);
    private static final Method LEAVE = Site.hook("leave");
    /** The sites that the class has. */
    final Set<Site> found = new HashSet<>();
    private final List<Site> sites;
    private String className;

    SizePatch(List<Site> sites, ClassVisitor next) {
        super(ASM9, next);
        this.sites = sites;
    }

    @Override
    public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
        className = name;
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        for (Site site : sites) {
            if (site.method.matcher(name + descriptor).matches() && site.isIn(className)) {
                next = site.instruction == null ? new AtStart(site, next) : new AtInstruction(site, next);
            }
        }
        return next;
    }

    private static void loadProbe(MethodVisitor code) {
        code.visitFieldInsn(GETSTATIC, PROBE, "active", Type.getDescriptor(SizeProbe.class));
    }

    private static void invoke(MethodVisitor code, Method hook) {
        code.visitMethodInsn(INVOKEVIRTUAL, PROBE, hook.getName(), Type.getMethodDescriptor(hook), false);
    }

    /** A hook has at most one argument here, which is on top of the stack. */
    private static void call(MethodVisitor code, Method hook) {
        loadProbe(code);
        if (hook.getParameterCount() == 1) {
            code.visitInsn(SWAP);
        }
        invoke(code, hook);
    }

    private final class AtStart extends MethodVisitor {
        private final Site site;
        private final Label start = new Label();

        AtStart(Site site, MethodVisitor next) {
            super(ASM9, next);
            this.site = site;
        }

        @Override
        public void visitCode() {
            super.visitCode();
            found.add(site);
            loadProbe(this);
            Type[] arguments = Type.getArgumentTypes(site.hook);
            for (int i = 0; i < arguments.length; i++) {
                visitVarInsn(arguments[i].getOpcode(ILOAD), site.variables[i]);
            }
            invoke(this, site.hook);
            visitLabel(start);
        }

        @Override
        public void visitInsn(int opcode) {
            if (site.enters() && opcode >= IRETURN && opcode <= RETURN) {
                visitInsn(ACONST_NULL);
                call(this, LEAVE);
                visitInsn(POP);
            }
            super.visitInsn(opcode);
        }

        @Override
        public void visitMaxs(int stack, int locals) {
            if (site.enters()) {
                // As the last handler, it sees only what Kafka's own handlers let out.
                Label handler = new Label();
                visitTryCatchBlock(start, handler, handler, null);
                visitLabel(handler);
                visitFrame(F_FULL, 0, new Object[0], 1, new Object[] {Type.getInternalName(Throwable.class)});
                call(this, LEAVE);
                visitInsn(ATHROW);
            }
            super.visitMaxs(stack, locals);
        }
    }

    /** A hook that returns a value replaces the instruction. Any other precedes it, and may look at its last operand. */
    private final class AtInstruction extends MethodVisitor {
        private final Site site;
        private int matches;

        AtInstruction(Site site, MethodVisitor next) {
            super(ASM9, next);
            this.site = site;
        }

        @Override
        public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
            if (!replaces(owner + "." + name + descriptor)) {
                super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
            }
        }

        @Override
        public void visitIntInsn(int opcode, int operand) {
            if (opcode != NEWARRAY || operand != T_BYTE || !replaces(NEW_BYTE_ARRAY)) {
                super.visitIntInsn(opcode, operand);
            }
        }

        private boolean replaces(String instruction) {
            if (!site.instruction.matcher(instruction).matches() || ++matches != site.occurrence && site.occurrence != 0) {
                return false;
            }
            found.add(site);
            boolean replaces = site.hook.getReturnType() != void.class;
            if (!replaces && site.hook.getParameterCount() == 1) {
                visitInsn(DUP);
            }
            call(this, site.hook);
            return replaces;
        }
    }
}
