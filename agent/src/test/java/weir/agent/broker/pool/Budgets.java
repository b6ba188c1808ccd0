package weir.agent.broker.pool;

import weir.agent.core.Clock;
import weir.agent.gc.TimeBudget;

/** Budgets over this JVM's real heap, whose time for collections does not depend on the machine's speed. */
public final class Budgets {
    private static final long DAY_MS = 86_400_000;

    private Budgets() {}

    public static Budget withAmpleTime() {
        return watching(new TimeBudget(1, DAY_MS, Clock.nowMs()));
    }

    public static Budget withTimeForOneCollection() {
        return watching(new TimeBudget(1_000_000, 0, Clock.nowMs() - 1));
    }

    public static Budget withoutTime() {
        return watching(new TimeBudget(1, 0, Clock.nowMs() + DAY_MS));
    }

    private static Budget watching(TimeBudget time) {
        Budget budget = new Budget(time);
        budget.heap.watch();
        return budget;
    }
}
