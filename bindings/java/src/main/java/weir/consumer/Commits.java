package weir.consumer;

import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.Map;
import java.util.Queue;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetCommitCallback;
import org.apache.kafka.clients.consumer.RetriableCommitFailedException;
import org.apache.kafka.clients.consumer.internals.ConsumerInterceptors;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.FencedInstanceIdException;

/** Asynchronous and automatic commits: runs their callbacks and the interceptors, in the order of the commits. */
final class Commits {
    private final Session session;
    private final ConsumerInterceptors<?, ?> interceptors;
    private final String groupId;
    private final Log log;
    private final Map<Long, Consumer<Exception>> waiting = new HashMap<>();
    /** The callbacks of commits that found the queue full, or that must follow the rebalance listener. */
    private final Queue<Runnable> postponed = new ArrayDeque<>();
    private boolean isCompletingPostponed;
    private boolean isFenced;
    private long nextId;

    Commits(Session session, ConsumerInterceptors<?, ?> interceptors, String groupId, Log log) {
        this.session = session;
        this.interceptors = interceptors;
        this.groupId = groupId;
        this.log = log;
    }

    void start(Map<TopicPartition, OffsetAndMetadata> offsets, OffsetCommitCallback callback) {
        for (Input event = session.call("next_commit"); event.flag(); event = session.call("next_commit")) {
            event.string();
            handle(event);
        }
        checkFenced();
        completePostponed();
        long id = nextId++;
        try {
            session.call(new Output("commit_async").int64(id).offsets(offsets));
            waiting.put(id, failure -> complete(offsets, callback, failure));
        } catch (RetriableCommitFailedException e) {
            // In Kafka, an unreachable coordinator never makes commitAsync throw.
            postponed.add(() -> complete(offsets, callback, e));
        }
    }

    /** A callback may commit again. If that is refused too, it waits for the next call. */
    void completePostponed() {
        if (isCompletingPostponed) {
            return;
        }
        isCompletingPostponed = true;
        try {
            for (int left = postponed.size(); left > 0; left--) {
                postponed.remove().run();
            }
        } finally {
            isCompletingPostponed = false;
        }
    }

    /** Handles the event "committed" at the next {@link #completePostponed}. */
    void postpone(Input event) {
        postponed.add(() -> handle(event));
    }

    /** Once an asynchronous commit is fenced, Kafka's classic consumer runs no callback for it, and fails every poll and commit. */
    void checkFenced() {
        if (isFenced) {
            throw new FencedInstanceIdException("An asynchronous commit was fenced: another consumer has the same group.instance.id");
        }
    }

    boolean isIdle() {
        return waiting.isEmpty();
    }

    /** Handles the event "committed". */
    void handle(Input event) {
        Consumer<Exception> callback = waiting.remove(event.int64());
        Map<TopicPartition, OffsetAndMetadata> offsets = event.offsets();
        Exception failure = event.flag() ? new Failure(event).commitException(groupId) : null;
        if (callback != null && failure instanceof FencedInstanceIdException) {
            isFenced = true;
        } else if (callback != null) {
            callback.accept(failure);
        } else if (failure == null) {
            complete(offsets, null, null);
        }
    }

    void complete(Map<TopicPartition, OffsetAndMetadata> offsets, OffsetCommitCallback callback, Exception failure) {
        if (failure == null && !offsets.isEmpty()) {
            interceptors.onCommit(offsets);
        }
        if (callback != null) {
            callback.onComplete(offsets, failure);
        } else if (failure != null) {
            log.error("Offset commit with offsets " + offsets + " failed", failure);
        }
    }
}
