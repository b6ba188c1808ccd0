package weir.agent.hook;

/** A set of patches and hooks that is checked, applied and disabled as a whole. */
public enum Feature {
    /** The JDK's channels. */
    WINDOW,
    /** A broker's requests and remote reads. The parts requests and heap share it. */
    TRAFFIC,
    /** A broker's decoders. */
    SIZES,
    CONSUMERS,
    PRODUCERS,
    GUARD,
    /** Any client's check for a server of another protocol. */
    WRONG_PORT
}
