package weir.agent.application.consumers;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.IntStream;

/** A model of Kafka's consumer and of its fetch sessions. With null for the shares, it is the stock consumer. */
final class Model {
    private static final Request.Settings DEFAULTS = new Request.Settings(1, 50 << 20, 500, 1 << 20);

    final long[] offsets;
    final boolean[] paused;
    long receivedBytes;
    long largestResponseBytes;
    long responses;

    private final Simulation world;
    private final Shares shares;
    private final Deque<Fetch> buffer = new ArrayDeque<>();
    private final Map<Integer, Set<Object>> sessions = new HashMap<>();
    private final Map<Integer, Response> pending = new TreeMap<>();
    private Account account;
    private long pollBytes;

    Model(Simulation world, Shares shares) {
        this.world = world;
        this.shares = shares;
        offsets = new long[world.partitions];
        paused = new boolean[world.partitions];
    }

    /** The next poll is that of a new consumer. */
    void close() {
        buffer.clear();
        sessions.clear();
        pending.clear();
        pollBytes = 0;
        if (account != null) {
            shares.close(this);
            account = null;
        }
    }

    /** A response counts from its request on, which is the worst case. */
    long heapBytes() {
        return pollBytes + heldBytes() + pending.values().stream().mapToLong(response -> response.bytes).sum();
    }

    /** Returns the number of records of each partition. */
    int[] poll() {
        if (shares != null) {
            account = shares.open(this, DEFAULTS);
            account.notePaused((int) IntStream.range(0, paused.length).filter(it -> paused[it]).count() % paused.length);
        }
        for (int broker : new ArrayList<>(pending.keySet())) {
            if (pending.get(broker).arrivalMs <= world.nowMs) {
                receive(broker, pending.remove(broker));
            }
        }
        int[] counts = collect();
        send();
        return counts;
    }

    private long heldBytes() {
        Set<Response> whole = new HashSet<>();
        long bytes = 0;
        for (Fetch fetch : buffer) {
            bytes += whole.add(fetch.response) ? fetch.response.bytes : 0;
            bytes += fetch.isOpen ? world.decompressorBytes : 0;
        }
        return bytes;
    }

    private int[] collect() {
        int[] counts = new int[offsets.length];
        int records = 0;
        long grantedBytes = account == null ? Long.MAX_VALUE : 0;
        pollBytes = 0;
        List<Fetch> skipped = new ArrayList<>();
        while (!buffer.isEmpty() && records < world.pollRecords) {
            Fetch fetch = buffer.peek();
            int partition = (Integer) fetch.result.partition;
            if (paused[partition]) {
                skipped.add(buffer.remove());
            } else if (fetch.offset != offsets[partition] || fetch.offset == fetch.result.nextOffset) {
                buffer.remove();
            } else {
                grantedBytes = pollBytes < grantedBytes ? grantedBytes : shares.extendPoll(account, pollBytes, world.nowMs);
                if (pollBytes == grantedBytes && records > 0) {
                    break;
                }
                fetch.isOpen = true;
                fetch.offset = ++offsets[partition];
                counts[partition]++;
                records++;
                pollBytes += world.recordBytes;
            }
        }
        buffer.addAll(skipped);
        if (account != null) {
            account.heldBytes = heldBytes();
            account.endPoll(pollBytes, records, world.nowMs);
        }
        return counts;
    }

    private void send() {
        boolean[] isBuffered = new boolean[offsets.length];
        Set<Integer> busyBrokers = new HashSet<>(pending.keySet());
        List<Object> readable = new ArrayList<>();
        for (Fetch fetch : buffer) {
            int partition = (Integer) fetch.result.partition;
            isBuffered[partition] = true;
            if (!paused[partition]) {
                readable.add(partition);
                if (world.isKafka4) {
                    busyBrokers.add(partition % world.brokers);
                }
            }
        }
        Map<Integer, Request> byBroker = new TreeMap<>();
        for (int partition = 0; partition < offsets.length; partition++) {
            if (!paused[partition] && !isBuffered[partition] && !busyBrokers.contains(partition % world.brokers)) {
                byBroker.computeIfAbsent(partition % world.brokers, it -> new Request(it, DEFAULTS)).add(partition, offsets[partition]);
            }
        }
        List<Request> requests = new ArrayList<>(byBroker.values());
        for (Request request : account == null || requests.isEmpty() ? requests : shares.plan(account, requests, readable, world.nowMs)) {
            pending.put(request.broker, respond(request));
        }
    }

    /** Only the first partition with records may exceed the sizes. The others end with a partial batch, or are empty. */
    private Response respond(Request request) {
        Map<Object, Request.Item> items = new TreeMap<>();
        request.items.forEach(item -> items.put(item.partition, item));
        Set<Object> session = sessions.computeIfAbsent(request.broker, it -> new LinkedHashSet<>());
        session.retainAll(items.keySet());
        Set<Object> known = new HashSet<>(session);
        session.addAll(items.keySet());
        Response response = new Response();
        for (Object partition : new ArrayList<>(session)) {
            Request.Item item = items.get(partition);
            int freeBytes = world.isRemote && response.bytes > 0 ? 0 : request.maxBytes - response.bytes;
            Request.Result result = read(item, Math.min(item.maxBytes, freeBytes), response.bytes == 0);
            if (result.bytes > 0 || !known.contains(partition)) {
                response.results.add(result);
            }
            if (result.bytes > 0) {
                response.bytes += result.bytes;
                response.fetches.add(new Fetch(result, item.offset));
                // The response that creates a session does not change its order.
                if (!known.isEmpty()) {
                    session.remove(partition);
                    session.add(partition);
                }
            }
        }
        int waitMs = response.bytes < request.minBytes ? request.maxWaitMs : 0;
        response.arrivalMs = world.transfer(response.bytes) + world.roundTripMs[request.broker] + waitMs;
        return response;
    }

    private Request.Result read(Request.Item item, int maxBytes, boolean isFirst) {
        Request.Result result = new Request.Result();
        result.partition = item.partition;
        result.endOffset = world.endOffset((Integer) item.partition);
        result.isCompressed = world.decompressorBytes > 0;
        for (result.nextOffset = item.offset; result.nextOffset < result.endOffset;) {
            long batch = result.nextOffset / world.batchRecords;
            int bytes = world.batchBytes((Integer) item.partition, batch);
            if (result.bytes + bytes > maxBytes && !(isFirst && result.bytes == 0)) {
                result.bytes = result.bytes == 0 ? 0 : Math.max(result.bytes, maxBytes);
                break;
            }
            result.bytes += bytes;
            result.batchBytes = Math.max(result.batchBytes, bytes);
            result.nextOffset = (batch + 1) * world.batchRecords;
        }
        return result;
    }

    private void receive(int broker, Response response) {
        receivedBytes += response.bytes;
        responses++;
        largestResponseBytes = Math.max(largestResponseBytes, response.bytes);
        response.fetches.forEach(fetch -> fetch.response = response);
        buffer.addAll(response.fetches);
        if (account != null) {
            account.receive(broker, response.results, world.nowMs);
        }
    }

    private static final class Response {
        final List<Request.Result> results = new ArrayList<>();
        final List<Fetch> fetches = new ArrayList<>();
        int bytes;
        long arrivalMs;
    }

    private static final class Fetch {
        final Request.Result result;
        /** The records are a slice of it. */
        Response response;
        long offset;
        boolean isOpen;

        Fetch(Request.Result result, long offset) {
            this.result = result;
            this.offset = offset;
        }
    }
}
