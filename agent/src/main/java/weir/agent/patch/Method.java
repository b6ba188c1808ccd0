package weir.agent.patch;

import java.util.Set;

/** The method that an edit is changing. */
final class Method {
    final String owner;
    final String name;
    final String descriptor;
    final boolean isStatic;
    /** Whether the class can refer to the probe by name. */
    final boolean seesProbe;
    private final Set<Object> matches;

    Method(String owner, String name, String descriptor, boolean isStatic, boolean seesProbe, Set<Object> matches) {
        this.owner = owner;
        this.name = name;
        this.descriptor = descriptor;
        this.isStatic = isStatic;
        this.seesProbe = seesProbe;
        this.matches = matches;
    }

    void count() {
        countOnce(new Object());
    }

    /** All matches of one kind in the class count as one. */
    void countOnce(Object kind) {
        matches.add(kind);
    }
}
