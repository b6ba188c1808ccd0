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
 * Makes Kafka's consumer call the probe at each {@link Event}. The code is in Fetcher and its inner classes before release 3.5, and has
 * since moved to AbstractFetch, FetchCollector and CompletedFetch. The loop of a poll is in KafkaConsumer or, since 3.7, in its delegates.
 * A broker's replica fetchers use none of these. No member is added.
 */
final class FetcherPatch extends ClassVisitor implements Opcodes {
    /** A shaded jar has another prefix. */
    private static final String PACKAGE = "/clients/consumer/";
    private static final Pattern CLASSES =
        Pattern.compile(".*" + PACKAGE + "(internals/(AbstractFetch|FetchCollector|Fetcher(\\$[0-9]+)?|(Fetcher\\$)?CompletedFetch"
            + "|(Legacy|Classic|Async)KafkaConsumer)|(Stock)?KafkaConsumer)");
    private static final String NODE = "/common/Node";

    private final boolean seesProbe;
    private final Set<Event> required = EnumSet.noneOf(Event.class);
    private final Set<Event> written = EnumSet.noneOf(Event.class);
    private String className;

    FetcherPatch(ClassLoader loader, ClassVisitor next) {
        super(ASM9, next);
        seesProbe = Patcher.sees(loader, FetchProbe.class);
    }

    static boolean appliesTo(String name) {
        return name.contains(PACKAGE) && CLASSES.matcher(name).matches();
    }

    @Override
    public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
        className = name;
        if (name.endsWith("CompletedFetch")) {
            required.add(Event.READ);
        } else if (name.endsWith("/FetchCollector")) {
            required.addAll(EnumSet.of(Event.POLL_START, Event.POLL_END));
        } else if (name.endsWith("/AbstractFetch")) {
            required.addAll(EnumSet.range(Event.REQUESTS, Event.CLOSE));
        } else if (name.endsWith("/Fetcher") && !parent.endsWith("/AbstractFetch")) {
            required.addAll(EnumSet.complementOf(EnumSet.of(Event.RESPONSE, Event.READ, Event.READ_END, Event.ROUND)));
        }
        super.visit(version, access, name, signature, parent, interfaces);
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor next = super.visitMethod(access, name, descriptor, signature, exceptions);
        if ((access & ACC_STATIC) != 0) {
            return next;
        } else if (required.contains(Event.READ) && name.equals("fetchRecords") && descriptor.matches("\\((L[^;]+;)*I\\)L.*")) {
            return new ReadLoop(next, seesProbe, written, className, Type.getArgumentCount(descriptor));
        }
        return name.equals("collectFetch") || name.equals("fetchedRecords") ? new PollCalls(next) : new FetchCalls(next, name, descriptor);
    }

    @Override
    public void visitEnd() {
        required.removeAll(written);
        if (!required.isEmpty()) {
            throw new UnsupportedOperationException("it has no code for " + required + " (supported: kafka-clients 2.8 to 4.4)");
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

    /** The method's only subtraction counts down max.poll.records. A method without one only delegates. */
    private final class PollCalls extends ProbeCalls {
        PollCalls(MethodVisitor next) {
            super(next, seesProbe, written);
        }

        @Override
        public void visitInsn(int opcode) {
            if (opcode == ARETURN && written.contains(Event.REMAINING)) {
                announce(Event.POLL_END, 0);
            }
            super.visitInsn(opcode);
            if (opcode == ISUB) {
                replaceInt(Event.REMAINING, 0);
            }
        }

        @Override
        public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
            super.visitFieldInsn(opcode, owner, name, descriptor);
            if (opcode == GETFIELD && name.equals("maxPollRecords") && descriptor.equals("I")) {
                replaceInt(Event.POLL_START, 0);
            }
        }
    }

    private final class FetchCalls extends ProbeCalls {
        private final String method;
        private final int responseSlot;
        private final int timerSlot;
        private int nodeSlot;
        private boolean hasCastNode;

        FetchCalls(MethodVisitor next, String method, String descriptor) {
            super(next, seesProbe, written);
            this.method = method;
            responseSlot = parameter(descriptor, "/clients/ClientResponse");
            timerSlot = parameter(descriptor, "/Timer");
            nodeSlot = parameter(descriptor, NODE);
        }

        @Override
        public void visitCode() {
            super.visitCode();
            if (required.contains(Event.CLOSE) && method.equals("close")) {
                announce(Event.CLOSE, 0);
            } else if (method.equals("pollForFetches") && timerSlot > 0) {
                announce(Event.ROUND, timerSlot);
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
            boolean buildsRequest = nodeSlot > 0 && (method.equals("createFetchRequest") || method.equals("sendFetches"));
            if (buildsRequest && opcode == GETFIELD && descriptor.equals("I")) {
                if (name.equals("maxWaitMs")) {
                    replaceInt(Event.MAX_WAIT, nodeSlot);
                } else if (name.equals("minBytes")) {
                    replaceInt(Event.MIN_BYTES, nodeSlot);
                } else if (name.equals("maxBytes")) {
                    replaceInt(Event.MAX_BYTES, nodeSlot);
                }
            }
        }

        @Override
        public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
            if (method.equals("prepareFetchRequests") && (name.equals("entrySet") || name.equals("convert"))) {
                show(Event.REQUESTS, 0);
            }
            super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
            // Release 2.8 asks for the same map twice.
            if (responseSlot > 0 && owner.endsWith("/FetchResponse") && name.equals("responseData") && !written.contains(Event.RESPONSE)) {
                show(Event.RESPONSE, responseSlot);
            }
        }
    }
}
