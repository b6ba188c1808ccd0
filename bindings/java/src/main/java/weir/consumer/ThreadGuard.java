package weir.consumer;

import java.util.ConcurrentModificationException;
import java.util.concurrent.atomic.AtomicReference;

/** Admits one thread at a time to a consumer, and refuses a second one instead of blocking it. Callbacks may enter again. */
final class ThreadGuard {
    private final AtomicReference<Thread> owner = new AtomicReference<>();
    private int depth;

    void enter() {
        Thread current = Thread.currentThread();
        Thread other = owner.compareAndExchange(null, current);
        if (other != null && other != current) {
            throw new ConcurrentModificationException("KafkaConsumer is not safe for multi-threaded access. currentThread(name: "
                + current.getName() + ") otherThread(name: " + other.getName() + ")");
        }
        depth++;
    }

    void leave() {
        if (--depth == 0) {
            owner.set(null);
        }
    }
}
