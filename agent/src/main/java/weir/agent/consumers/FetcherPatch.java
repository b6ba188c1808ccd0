package weir.agent.consumers;

import java.util.EnumSet;
import java.util.Set;
import java.util.regex.Pattern;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import weir.agent.FetchProbe;
import weir.agent.core.Patcher;

/**
 * Makes the consumer's fetcher call the probe at each {@link Event}. The code is in AbstractFetch from release 3.5 on, and before that in
 * Fetcher and its anonymous listener. A broker's replica fetchers use none of these classes. The new code has no branch and no member.
 */
final class FetcherPatch extends ClassVisitor implements Opcodes {
    /** A shaded jar has another prefix. */
    private static final String PACKAGE = "/clients/consumer/internals/";
    private static final Pattern CLASSES = Pattern.compile(".*" + PACKAGE + "(AbstractFetch|Fetcher(\\$[0-9]+)?)");
    private static final String NODE = "/common/Node";
    private static final String OBJECT = "java/lang/Object";
    private static final String INTEGER = "java/lang/Integer";
    private static final String PROBE = Type.getInternalName(FetchProbe.class);

    private final boolean seesProbe;
    private final Set<Event> missing = EnumSet.noneOf(Event.class);
    private boolean isFetcher;

    FetcherPatch(ClassLoader loader, ClassVisitor next) {
        super(ASM9, next);
        seesProbe = Patcher.sees(loader, FetchProbe.class);
    }

    static boolean appliesTo(String name) {
        return name.contains(PACKAGE) && CLASSES.matcher(name).matches();
    }

    @Override
    public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
        isFetcher = !name.contains("/Fetcher$") && !parent.endsWith("/AbstractFetch");
        if (isFetcher) {
            missing.addAll(EnumSet.allOf(Event.class));
        }
        if (name.endsWith("/Fetcher")) {
            missing.remove(Event.RESPONSE);
        }
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        return (access & ACC_STATIC) != 0 ? next : new Calls(next, name, descriptor);
    }

    @Override
    public void visitEnd() {
        if (!missing.isEmpty()) {
            throw new UnsupportedOperationException("it has no code for " + missing + " (supported: kafka-clients 2.8 to 4.4)");
        }
        super.visitEnd();
    }

    /** The local variable of the parameter whose class ends with {@code suffix}, or -1. */
    private static int parameter(String descriptor, String suffix) {
        int slot = 1;
        for (Type type : Type.getArgumentTypes(descriptor)) {
            if (type.getDescriptor().endsWith(suffix + ";")) {
                return slot;
            }
            slot += type.getSize();
        }
        return -1;
    }

    private final class Calls extends MethodVisitor {
        private final String method;
        private final int responseSlot;
        private int nodeSlot;
        private boolean hasCastNode;

        Calls(MethodVisitor next, String method, String descriptor) {
            super(ASM9, next);
            this.method = method;
            responseSlot = parameter(descriptor, "/clients/ClientResponse");
            nodeSlot = parameter(descriptor, NODE);
        }

        @Override
        public void visitCode() {
            super.visitCode();
            if (isFetcher && method.equals("close")) {
                announce(Event.CLOSE, 0);
            }
        }

        @Override
        public void visitTypeInsn(int opcode, String type) {
            super.visitTypeInsn(opcode, type);
            hasCastNode = opcode == CHECKCAST && type.endsWith(NODE);
        }

        @Override
        public void visitVarInsn(int opcode, int slot) {
            super.visitVarInsn(opcode, slot);
            // Before 3.5, the broker is the variable of a loop.
            if (hasCastNode && opcode == ASTORE) {
                nodeSlot = slot;
            }
            hasCastNode = false;
        }

        @Override
        public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
            super.visitFieldInsn(opcode, owner, name, descriptor);
            boolean buildsRequest = isFetcher && nodeSlot > 0 && (method.equals("createFetchRequest") || method.equals("sendFetches"));
            if (buildsRequest && opcode == GETFIELD && descriptor.equals("I") && (name.equals("minBytes") || name.equals("maxBytes"))) {
                mv.visitMethodInsn(INVOKESTATIC, INTEGER, "valueOf", "(I)L" + INTEGER + ";", false);
                replace(name.equals("minBytes") ? Event.MIN_BYTES : Event.MAX_BYTES, nodeSlot);
                mv.visitTypeInsn(CHECKCAST, INTEGER);
                mv.visitMethodInsn(INVOKEVIRTUAL, INTEGER, "intValue", "()I", false);
            }
        }

        @Override
        public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
            super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
            if (responseSlot > 0 && owner.endsWith("/FetchSessionHandler") && name.equals("handleResponse")) {
                announce(Event.RESPONSE, responseSlot);
            } else if (isFetcher && owner.endsWith("/SubscriptionState") && name.equals("fetchablePartitions")
                    && descriptor.endsWith(")Ljava/util/List;")) {
                replace(Event.PARTITIONS, 0);
                mv.visitTypeInsn(CHECKCAST, "java/util/List");
            }
        }

        private void announce(Event event, int argumentSlot) {
            mv.visitInsn(ACONST_NULL);
            replace(event, argumentSlot);
            mv.visitInsn(POP);
        }

        /** Replaces the object on top of the stack with the probe's result. */
        private void replace(Event event, int argumentSlot) {
            missing.remove(event);
            pushProbe();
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

        private void pushProbe() {
            if (seesProbe) {
                mv.visitTypeInsn(NEW, PROBE);
                mv.visitInsn(DUP);
                mv.visitMethodInsn(INVOKESPECIAL, PROBE, "<init>", "()V", false);
            } else {
                mv.visitMethodInsn(INVOKESTATIC, "java/lang/ClassLoader", "getSystemClassLoader", "()Ljava/lang/ClassLoader;", false);
                mv.visitLdcInsn(FetchProbe.class.getName());
                mv.visitMethodInsn(INVOKEVIRTUAL, "java/lang/ClassLoader", "loadClass", "(Ljava/lang/String;)Ljava/lang/Class;", false);
                mv.visitMethodInsn(INVOKEVIRTUAL, "java/lang/Class", "newInstance", "()L" + OBJECT + ";", false);
            }
        }
    }
}
