package weir.suite;

import javassist.CannotCompileException;
import javassist.expr.ExprEditor;
import javassist.expr.MethodCall;

/** A test advances the brokers' mock clock to give batches different append times. weir has the real clock, so the test must really wait. */
public final class AppendTimes implements Extension {
    @Override
    public void withWeir() {
        Agent.edit("kafka.admin.ListOffsetsIntegrationTest", type -> type.getDeclaredMethod("produceMessagesInSeparateBatch").instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getMethodName().equals("sleep")) call.replace("{ $proceed($$); Thread.sleep($1); }");
            }
        }));
    }
}
