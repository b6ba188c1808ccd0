package weir.hook;

import java.lang.reflect.Modifier;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.FieldVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;

/**
 * Gives a KafkaConsumer of a release before 3.7 the form that later ones have: its constructor asks {@link OldConsumers} for a delegate,
 * which each public method calls. All fields and signatures stay. The new code has no branch, so it needs no stack map (JVMS 4.7.4).
 */
final class Forwarder extends ClassVisitor implements Opcodes {
    /** It is not "delegate", because frameworks take a field of that name for a sign of release 3.7. */
    private static final String FIELD = "weirDelegate";
    private static final String OBJECT = "java/lang/Object";
    private static final String LOADER = "java/lang/ClassLoader";
    /** The stack and the local variables of each new method, which is enough for any. */
    private static final int SLOTS = 8;

    private final String owner;
    private final String consumer;
    private final String constructor;
    private boolean hasConstructor;

    Forwarder(ClassVisitor next, String kafka) {
        super(ASM9, next);
        owner = kafka + Relocation.CONSUMER;
        consumer = kafka + "/clients/consumer/Consumer";
        String deserializer = "L" + kafka + "/common/serialization/Deserializer;";
        constructor = "(L" + kafka + Relocation.CONFIG + ";" + deserializer + deserializer + ")V";
    }

    @Override
    public FieldVisitor visitField(int access, String name, String descriptor, String signature, Object value) {
        // The hook sets some of the fields by reflection.
        return super.visitField(Modifier.isStatic(access) ? access : access & ~ACC_FINAL, name, descriptor, signature, value);
    }

    @Override
    public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor code = super.visitMethod(access, name, descriptor, signature, exceptions);
        boolean isConstructor = name.equals("<init>");
        if (isConstructor ? !descriptor.equals(constructor) : !Modifier.isPublic(access) || Modifier.isStatic(access)) {
            return code;
        }
        hasConstructor |= isConstructor;
        return new MethodVisitor(api, code) {
            @Override
            public void visitCode() {
                // The annotations have been copied. The old code, which follows, is dropped.
                mv = null;
                code.visitCode();
                if (isConstructor) {
                    construct(code);
                } else {
                    forward(code, name, descriptor);
                }
                code.visitInsn(Type.getReturnType(descriptor).getOpcode(IRETURN));
                code.visitMaxs(SLOTS, SLOTS);
                code.visitEnd();
            }
        };
    }

    @Override
    public void visitEnd() {
        if (!hasConstructor) {
            throw new IllegalArgumentException("it has no constructor " + constructor);
        }
        super.visitField(ACC_PRIVATE | ACC_FINAL | ACC_SYNTHETIC, FIELD, "L" + consumer + ";", null, null).visitEnd();
        super.visitEnd();
    }

    private void forward(MethodVisitor code, String name, String descriptor) {
        code.visitVarInsn(ALOAD, 0);
        code.visitFieldInsn(GETFIELD, owner, FIELD, "L" + consumer + ";");
        int slot = 1;
        for (Type parameter : Type.getArgumentTypes(descriptor)) {
            code.visitVarInsn(parameter.getOpcode(ILOAD), slot);
            slot += parameter.getSize();
        }
        code.visitMethodInsn(INVOKEINTERFACE, consumer, name, descriptor, true);
    }

    /** Calls {@link OldConsumers#invoke} by way of the JDK's classes alone, because Kafka's class loader may not see this jar. */
    private void construct(MethodVisitor code) {
        code.visitVarInsn(ALOAD, 0);
        code.visitMethodInsn(INVOKESPECIAL, OBJECT, "<init>", "()V", false);
        code.visitVarInsn(ALOAD, 0);
        code.visitMethodInsn(INVOKESTATIC, LOADER, "getSystemClassLoader", "()L" + LOADER + ";", false);
        code.visitLdcInsn(OldConsumers.class.getName());
        code.visitMethodInsn(INVOKEVIRTUAL, LOADER, "loadClass", "(Ljava/lang/String;)Ljava/lang/Class;", false);
        code.visitMethodInsn(INVOKEVIRTUAL, "java/lang/Class", "newInstance", "()L" + OBJECT + ";", false);
        code.visitVarInsn(ALOAD, 0);
        code.visitInsn(ACONST_NULL);
        code.visitInsn(ICONST_3);
        code.visitTypeInsn(ANEWARRAY, OBJECT);
        for (int index = 0; index < 3; index++) {
            code.visitInsn(DUP);
            code.visitInsn(ICONST_0 + index);
            code.visitVarInsn(ALOAD, index + 1);
            code.visitInsn(AASTORE);
        }
        String descriptor = String.format("(L%1$s;Ljava/lang/reflect/Method;[L%1$s;)L%1$s;", OBJECT);
        code.visitMethodInsn(INVOKEINTERFACE, "java/lang/reflect/InvocationHandler", "invoke", descriptor, true);
        code.visitTypeInsn(CHECKCAST, consumer);
        code.visitFieldInsn(PUTFIELD, owner, FIELD, "L" + consumer + ";");
    }
}
