// Kafka's own clients, driven by weirtest.java_clients. Prints its port. Each connection has its own clients, and each of its lines
// is a JSON request, whose response is {"result": ...} or {"error": "..."}.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.net.*;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.state.Stores;

public final class Clients {
    static final ObjectMapper JSON = new ObjectMapper();
    static final Duration POLL = Duration.ofMillis(100);

    record Entry(String topic, int partition, String key, String value) { }

    /** Counts `source` by key. With `table`, it is first rekeyed, joined and grouped again; `rekeysTable` and `partitions` vary that. */
    record Pipeline(String source, String table, boolean rekeysTable, int partitions) { }

    record Request(String op, String name, Map<String, Object> config, List<String> topics, Map<String, Integer> partitions,
                   List<Entry> records, List<Pipeline> pipelines, List<String> types, boolean persistent) { }

    final Map<String, AutoCloseable> clients = new HashMap<>();
    final Map<String, ConsumerRecords<String, String>> polled = new HashMap<>();
    final Map<String, Throwable> failures = Collections.synchronizedMap(new HashMap<>());

    public static void main(String[] args) throws IOException {
        ServerSocket server = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
        System.out.println(server.getLocalPort());
        while (true) {
            Socket socket = server.accept();
            socket.setTcpNoDelay(true);
            new Thread(() -> new Clients().serve(socket)).start();
        }
    }

    void serve(Socket socket) {
        try (socket) {
            BufferedReader lines = new BufferedReader(new InputStreamReader(socket.getInputStream(), StandardCharsets.UTF_8));
            for (String line; (line = lines.readLine()) != null; ) {
                Map<String, Object> response = new HashMap<>();
                try {
                    response.put("result", run(JSON.readValue(line, Request.class)));
                } catch (Throwable error) {
                    StringWriter trace = new StringWriter();
                    error.printStackTrace(new PrintWriter(trace));
                    response.put("error", trace.toString());
                }
                socket.getOutputStream().write((JSON.writeValueAsString(response) + "\n").getBytes(StandardCharsets.UTF_8));
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    @SuppressWarnings("unchecked")
    Object run(Request request) throws Throwable {
        AutoCloseable client = clients.get(request.name);
        if (request.op.equals("close")) {
            clients.remove(request.name).close();
            return null;
        }
        if (client == null) {
            clients.put(request.name, open(request));
            return null;
        }
        if (client instanceof Admin admin) return administer(admin, request);
        if (client instanceof Producer) return produce((Producer<String, String>) client, request.records);
        if (client instanceof Consumer) return consume((Consumer<String, String>) client, request);
        if (client instanceof ShareConsumer) return share((ShareConsumer<String, String>) client, request);
        return stream((KafkaStreams) client, request);
    }

    AutoCloseable open(Request request) {
        switch (request.op) {
            case "admin":
                return Admin.create(request.config);
            case "producer":
                return new KafkaProducer<>(request.config, new StringSerializer(), new StringSerializer());
            case "consumer":
                var consumer = new KafkaConsumer<>(request.config, new StringDeserializer(), new StringDeserializer());
                consumer.subscribe(request.topics);
                return consumer;
            case "share":
                var sharing = new KafkaShareConsumer<>(request.config, new StringDeserializer(), new StringDeserializer());
                sharing.subscribe(request.topics);
                return sharing;
            case "streams":
                request.config.put("default.key.serde", Serdes.StringSerde.class);
                request.config.put("default.value.serde", Serdes.StringSerde.class);
                KafkaStreams streams = new KafkaStreams(topology(request), new StreamsConfig(request.config));
                streams.setUncaughtExceptionHandler(error -> {
                    failures.put(request.name, error);
                    return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
                });
                return streams;
            default:
                throw new IllegalArgumentException("there is no client " + request.name);
        }
    }

    static Object administer(Admin admin, Request request) throws Exception {
        switch (request.op) {
            case "create":
                List<NewTopic> topics = new ArrayList<>();
                request.partitions.forEach((name, count) -> topics.add(new NewTopic(name, count, (short) 1)));
                return admin.createTopics(topics).all().get();
            case "grow":
                Map<String, NewPartitions> counts = new HashMap<>();
                request.partitions.forEach((name, count) -> counts.put(name, NewPartitions.increaseTo(count)));
                return admin.createPartitions(counts).all().get();
            default:
                List<AlterConfigOp> changes = new ArrayList<>();
                request.config.forEach((key, value) -> changes.add(new AlterConfigOp(new ConfigEntry(key, value.toString()), AlterConfigOp.OpType.SET)));
                var group = new ConfigResource(ConfigResource.Type.GROUP, request.topics.get(0));
                return admin.incrementalAlterConfigs(Map.of(group, changes)).all().get();
        }
    }

    static Object produce(Producer<String, String> producer, List<Entry> entries) throws Exception {
        List<Future<RecordMetadata>> results = new ArrayList<>();
        for (Entry it : entries) results.add(producer.send(new ProducerRecord<>(it.topic, it.partition, it.key, it.value)));
        producer.flush();
        for (Future<RecordMetadata> result : results) result.get();
        return null;
    }

    static Object listed(ConsumerRecords<String, String> records) {
        List<Object> list = new ArrayList<>();
        records.forEach(it -> list.add(Arrays.asList(it.partition(), it.key(), it.value(), it.deliveryCount().orElse((short) 1))));
        return list;
    }

    static Object consume(Consumer<String, String> consumer, Request request) {
        if (request.op.equals("assignment")) return consumer.assignment().stream().map(TopicPartition::partition).toList();
        if (request.op.equals("poll")) return listed(consumer.poll(POLL));
        consumer.commitSync();
        return List.of();
    }

    /** A commit acknowledges the last poll's records with `types`, and returns the errors. */
    Object share(ShareConsumer<String, String> consumer, Request request) {
        if (request.op.equals("poll")) {
            polled.put(request.name, consumer.poll(POLL));
            return listed(polled.get(request.name));
        }
        Iterator<String> types = request.types.iterator();
        polled.remove(request.name).forEach(it -> consumer.acknowledge(it, AcknowledgeType.valueOf(types.next())));
        return consumer.commitSync().values().stream().flatMap(Optional::stream).map(it -> it.getClass().getSimpleName()).toList();
    }

    Object stream(KafkaStreams streams, Request request) throws Throwable {
        if (request.op.equals("start")) streams.start();
        if (request.op.equals("stop")) return streams.close(Duration.ZERO);
        if (failures.containsKey(request.name)) throw failures.get(request.name);
        List<String> active = new ArrayList<>(), standby = new ArrayList<>();
        for (ThreadMetadata thread : streams.metadataForLocalThreads()) {
            thread.activeTasks().forEach(it -> active.add(it.taskId().toString()));
            thread.standbyTasks().forEach(it -> standby.add(it.taskId().toString()));
        }
        return Map.of("state", streams.state(), "active", active, "standby", standby);
    }

    /** The subtopologies that read `topics` are numbered in that order. The counts go to the topic `<application.id>-out`. */
    static Topology topology(Request request) {
        StreamsBuilder builder = new StreamsBuilder();
        Map<String, KStream<String, String>> inputs = new HashMap<>();
        for (String topic : request.topics) inputs.put(topic, builder.stream(topic));
        for (Pipeline it : request.pipelines) {
            KStream<String, String> stream = inputs.get(it.source);
            KGroupedStream<String, String> grouped = stream.groupByKey();
            if (it.table != null) {
                KStream<String, String> other = it.rekeysTable ? inputs.get(it.table).selectKey((key, value) -> value) : inputs.get(it.table);
                KStream<String, String> rekeyed = stream.selectKey((key, value) -> value);
                if (it.partitions > 0) rekeyed = rekeyed.repartition(Repartitioned.numberOfPartitions(it.partitions));
                KTable<String, String> table = other.toTable(Materialized.as(Stores.inMemoryKeyValueStore(it.table)));
                grouped = rekeyed.leftJoin(table, (value, ignored) -> value).groupBy((key, value) -> value);
            }
            var store = request.persistent ? Stores.persistentKeyValueStore(it.source) : Stores.inMemoryKeyValueStore(it.source);
            grouped.count(Materialized.<String, Long>as(store).withKeySerde(Serdes.String())).toStream()
                .mapValues(count -> it.source + "=" + count).to(request.config.get("application.id") + "-out");
        }
        return builder.build();
    }
}
