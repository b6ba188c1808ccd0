package kafka.network;

/** The network thread of a broker of an unknown release, which has none of the classes that the agent patches. */
public final class Processor {
    public String handle() {
        return "handled";
    }
}
