package kafka.server;

/** A broker of an unknown release, whose requests have none of the members that the agent reads. */
public final class KafkaApis {
    public static final class Request {}

    public String handle(Request request) {
        return "handled";
    }
}
