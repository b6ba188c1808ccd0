package weir.host;

import java.util.List;
import java.util.Locale;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.metadata.authorizer.StandardAuthorizer;
import org.apache.kafka.server.authorizer.Action;
import org.apache.kafka.server.authorizer.AuthorizableRequestContext;
import org.apache.kafka.server.authorizer.AuthorizationResult;

/** Kafka's authorizer, whose denials go to weir's audit log. They are sent as fields, because a client's text could forge a line. */
public final class AuditedAuthorizer extends StandardAuthorizer {
    static volatile Parent parent;

    @Override
    public List<AuthorizationResult> authorize(AuthorizableRequestContext context, List<Action> actions) {
        List<AuthorizationResult> results = super.authorize(context, actions);
        for (int index = 0; index < actions.size(); index++) {
            Action action = actions.get(index);
            if (results.get(index) == AuthorizationResult.DENIED && action.logIfDenied()) {
                parent.announce(Parent.DENIAL_ID, context.principal().toString(), context.clientAddress().getHostAddress(),
                    ApiKeys.forId(context.requestType()).name, pascalCase(action.operation()),
                    pascalCase(action.resourcePattern().resourceType()), action.resourcePattern().name());
            }
        }
        return results;
    }

    private static String pascalCase(Enum<?> constant) {
        StringBuilder text = new StringBuilder();
        for (String word : constant.name().split("_")) {
            text.append(word.charAt(0)).append(word.substring(1).toLowerCase(Locale.ROOT));
        }
        return text.toString();
    }
}
