package weir.agent.application.consumers;

import java.util.ArrayList;
import java.util.List;

/** A fetch from one broker, as the policy sees it. It starts with the consumer's settings, which the policy can only lower. */
final class Request {
    final int broker;
    final List<Item> items = new ArrayList<>();
    int minBytes;
    int maxBytes;
    int maxWaitMs;
    private final int partitionBytes;

    Request(int broker, Settings settings) {
        this.broker = broker;
        minBytes = settings.minBytes;
        maxBytes = settings.maxBytes;
        maxWaitMs = settings.maxWaitMs;
        partitionBytes = settings.partitionBytes;
    }

    void add(Object partition, long offset) {
        items.add(new Item(partition, offset, partitionBytes));
    }

    /** One partition of the request. */
    static final class Item {
        final Object partition;
        final long offset;
        int maxBytes;

        Item(Object partition, long offset, int maxBytes) {
            this.partition = partition;
            this.offset = offset;
            this.maxBytes = maxBytes;
        }
    }

    /** One partition of the response. */
    static final class Result {
        Object partition;
        int bytes;
        /** The largest whole batch, or 0. */
        int batchBytes;
        boolean isCompressed;
        /** The largest {@link Batches#blockBytes}. */
        int blockBytes;
        /** The offset after the last whole batch. */
        long nextOffset;
        /** The offset up to which the consumer may read. */
        long endOffset;
    }

    /** fetch.min.bytes, fetch.max.bytes, fetch.max.wait.ms and max.partition.fetch.bytes. */
    static final class Settings {
        final int minBytes;
        final int maxBytes;
        final int maxWaitMs;
        final int partitionBytes;

        Settings(int minBytes, int maxBytes, int maxWaitMs, int partitionBytes) {
            this.minBytes = minBytes;
            this.maxBytes = maxBytes;
            this.maxWaitMs = maxWaitMs;
            this.partitionBytes = partitionBytes;
        }
    }
}
