import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.AlterConfigPolicy;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** Refuses topics whose names begin with "bad", and unlimited retention. */
public final class Rules implements CreateTopicPolicy, AlterConfigPolicy {
    @Override
    public void configure(Map<String, ?> configs) {}

    @Override
    public void validate(CreateTopicPolicy.RequestMetadata request) {
        if (request.topic().startsWith("bad")) {
            throw new PolicyViolationException("a bad name");
        }
    }

    @Override
    public void validate(AlterConfigPolicy.RequestMetadata request) {
        if ("-1".equals(request.configs().get("retention.ms"))) {
            throw new PolicyViolationException("retention must be limited");
        }
    }

    @Override
    public void close() {}
}
