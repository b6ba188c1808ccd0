package weir.agent.hook;

/** The code of one feature that runs on the host's threads. */
public interface Handler {
    /**
     * Returns what the host uses in place of {@code value}. To make the host's method fail on purpose, it throws a {@link Refusal}.
     *
     * @param self the object whose method has the hook
     */
    Object handle(Hook hook, Object value, long number, Object self, Object argument) throws Exception;
}
