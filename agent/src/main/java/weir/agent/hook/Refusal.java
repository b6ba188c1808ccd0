package weir.agent.hook;

/** Carries an exception that the host is meant to get. No other exception passes the {@link Boundary}. */
public final class Refusal extends RuntimeException {
    private static final long serialVersionUID = 1;

    public Refusal(Throwable forHost) {
        super(null, forHost, false, false);
    }
}
