package weir.agent.application.consumers;

import java.util.Map;
import weir.agent.core.Members;

/**
 * Counts the records that Kafka Streams has polled and not yet processed. A task keeps those of one partition while it waits for another.
 *
 * <p>They are reported, but lower no share: only further fetches let Streams process them, and its own setting bounds them.
 */
final class StreamsQueues {
    private StreamsQueues() {}

    /** The polling thread calls this. Returns 0 for the consumer of any other application, or of an unrecognized release of Streams. */
    static long records(Object fetcher) throws ReflectiveOperationException {
        Thread thread = Thread.currentThread();
        // The same thread may poll a consumer that restores state, which has no subscription.
        if (!thread.getClass().getName().endsWith(".processor.internals.StreamThread")
            || !(Boolean) Members.get(Fetchers.subscriptions(fetcher), "hasAutoAssignedPartitions")) {
            return 0;
        }
        Object tasks = Members.first(Members.first(Members.first(thread, "taskManager"), "tasks"), "activeTasksPerId");
        long records = 0;
        if (tasks instanceof Map) {
            for (Object task : ((Map<?, ?>) tasks).values()) {
                Object count = Members.first(Members.first(task, "partitionGroup"), "totalBuffered");
                records += count instanceof Integer ? (Integer) count : 0;
            }
        }
        return records;
    }
}
