package weir.suite;

import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;
import org.apache.kafka.security.JaasTestUtils;
import scala.jdk.javaapi.CollectionConverters;

/** Replaces the tests' authorizers, principal builders and callback handlers with settings of weir that have the same effect. */
public final class SecurityPlugins implements Extension {
    private static final String AUTHORIZER = "authorizer.class.name", STANDARD = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    private static final String RULES = "ssl.principal.mapping.rules", SERVERS = "RULE:^O=A server,CN=.*$/server/,RULE:^O=A .*,CN=super-user$/server/,";
    private static final String PLAIN_TEST = "kafka.api.SaslPlainSslEndToEndAuthorizationTest";
    private static final Map<String, Map<String, String>> SETTINGS = Map.of(
        "kafka.api.SslEndToEndAuthorizationTest$TestPrincipalBuilder", Map.of(RULES, SERVERS + "DEFAULT"),
        "kafka.api.SslAdminIntegrationTest$TestPrincipalBuilder", Map.of(RULES, SERVERS + "RULE:^O=A .*,CN=client$/client/,RULE:^.+$/ANONYMOUS/"),
        "kafka.server.RequestQuotaTest$KraftTestAuthorizer", Map.of(AUTHORIZER, STANDARD, "super.users", "User:ANONYMOUS"),
        // These two act only on forwarded requests, and the controller still runs them.
        "kafka.api.SslAdminIntegrationTest$TestableStandardAuthorizer", Map.of(AUTHORIZER, STANDARD),
        "kafka.server.AlterCredentialsTest$TestStandardAuthorizer", Map.of(AUTHORIZER, STANDARD, "allow.everyone.if.no.acl.found", "true"));

    @Override
    public void withWeir() {
        Node.beforeStart((node, properties) -> {
            SETTINGS.forEach((plugin, settings) -> {
                if (properties.values().remove(plugin)) properties.putAll(settings);
            });
            if (properties.values().removeIf(value -> value.toString().startsWith(PLAIN_TEST))) listPlainUsers(properties);
        });
        // This test's builder only renames two users, so its ACLs get their login names instead.
        String principal = "return new org.apache.kafka.common.security.auth.KafkaPrincipal(\"User\", \"%s\");";
        Agent.replace(PLAIN_TEST, "clientPrincipal", principal.formatted(JaasTestUtils.KAFKA_PLAIN_USER));
        Agent.replace(PLAIN_TEST, "kafkaPrincipal", principal.formatted(JaasTestUtils.KAFKA_PLAIN_ADMIN));
    }

    /** Writes the passwords that the callback handlers know into a login module. */
    private static void listPlainUsers(Properties properties) throws ReflectiveOperationException {
        Object credentials = Class.forName(PLAIN_TEST + "$Credentials$").getField("MODULE$").get(null);
        Map<?, ?> passwords = CollectionConverters.asJava((scala.collection.Map<?, ?>) Views.invoke(credentials, "allUsers"));
        String users = passwords.keySet().stream().map(user -> "user_%s=\"%s\"".formatted(user, passwords.get(user))).collect(Collectors.joining(" "));
        properties.put("listener.name.sasl_ssl.plain.sasl.jaas.config",
            "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"%s\" password=\"%s\" %s;"
                .formatted(JaasTestUtils.KAFKA_PLAIN_ADMIN, passwords.get(JaasTestUtils.KAFKA_PLAIN_ADMIN), users));
    }
}
