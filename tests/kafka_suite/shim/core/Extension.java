package weir.suite;

/** A part of the shim. Neither method may load a class of Kafka, because a later extension could no longer edit it. */
public interface Extension {
    /** Registers what applies both to weir and to the control. */
    default void always() {}

    /** Registers what applies only to weir. */
    default void withWeir() {}
}
