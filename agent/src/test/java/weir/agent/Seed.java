package weir.agent;

/** The seed of all random choices in these tests. */
public final class Seed {
    /** The variable WEIR_SEED chooses another one. */
    public static final long VALUE = Long.parseLong(System.getenv().getOrDefault("WEIR_SEED", "0"));

    static {
        System.out.println("WEIR_SEED=" + VALUE);
    }

    private Seed() {}
}
