package weir.suite;

import java.lang.reflect.RecordComponent;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** The quotas that are in force, as the controller has applied them. Tests read them to wait for a change. */
public final class QuotaViews implements Extension {
    @Override
    public void withWeir() {
        Views.define("BrokerServer.quotaManagers KafkaApis.quotas", call -> managers(call.node()));
        Views.define("SocketServer.connectionQuotas", call -> call.view(call.node().controller().socketServer().connectionQuotas()));
        Views.define("ClientQuotaManager.quota ClientRequestQuotaManager.quota ControllerMutationQuotaManager.quota "
            + "ConnectionQuotas.connectionRateForIp ConnectionQuotas.maxConnectionsPerIpForIp ConnectionQuotas.maxConnectionsPerIpOverrideForIp", call -> {
            Object quota = call.method().invoke(call.subject(), call.args());
            call.node().catchUp();
            return quota;
        });
    }

    /** A record cannot have a proxy, so this is a copy of the controller's with a view of each manager. */
    private static Object managers(Node node) throws Exception {
        Object real = node.controller().quotaManagers();
        RecordComponent[] components = real.getClass().getRecordComponents();
        List<Object> parts = new ArrayList<>();
        for (RecordComponent component : components) {
            Object part = component.getAccessor().invoke(real);
            parts.add(component.getType().getName().endsWith("Manager") ? Views.of(component.getType(), node, part) : part);
        }
        return real.getClass().getConstructor(Arrays.stream(components).map(RecordComponent::getType).toArray(Class[]::new)).newInstance(parts.toArray());
    }
}
