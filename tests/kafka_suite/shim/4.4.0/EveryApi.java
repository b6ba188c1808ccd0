package weir.suite;

import java.util.EnumSet;
import javassist.CannotCompileException;
import javassist.expr.ExprEditor;
import javassist.expr.MethodCall;
import javassist.expr.NewExpr;
import org.apache.kafka.common.protocol.ApiKeys;

/** RequestQuotaTest sends every API at once. Keeps two known differences from hiding the results of all other APIs. */
public final class EveryApi implements Extension {
    @Override
    public void always() {
        Agent.edit("kafka.server.RequestQuotaTest", type -> type.instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getMethodName().equals("apisForListener")) call.replace("$_ = EveryApi.advertised($proceed($$));");
            }

            /** The default id is that of the running broker, and weir exits when it is unregistered. */
            @Override
            public void edit(NewExpr creation) throws CannotCompileException {
                if (creation.getClassName().endsWith(".UnregisterBrokerRequestData")) creation.replace("$_ = $proceed().setBrokerId(99);");
            }
        }));
    }

    /** Without a Java plug-in, neither broker advertises client telemetry. */
    public static EnumSet<ApiKeys> advertised(EnumSet<ApiKeys> all) {
        EnumSet<ApiKeys> kept = all.clone();
        kept.removeIf(api -> api.name().contains("TELEMETRY"));
        return kept;
    }
}
