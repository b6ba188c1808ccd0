// Kafka's MetadataBatchLoader and MetadataDelta behind a line protocol on standard input and output, for tests/metadata/oracle.
//
//   types          -> "ok KEY ...": the types of metadata records
//   reset          -> "ok": an empty image
//   load HEX ...   -> "ok HEX ...": loads these records as one batch; the published image as a snapshot's records
//   try HEX        -> "ok HEX ...": the image that this record would give; nothing changes
// or "refused REASON" where Kafka throws.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.Constructor;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.OptionalInt;
import org.apache.kafka.common.metadata.MetadataRecordType;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.ObjectSerializationCache;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.loader.MetadataBatchLoader;
import org.apache.kafka.image.writer.ImageWriterOptions;
import org.apache.kafka.image.writer.RecordListWriter;
import org.apache.kafka.metadata.MetadataRecordSerde;
import org.apache.kafka.raft.Batch;
import org.apache.kafka.raft.LeaderAndEpoch;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import org.apache.kafka.server.fault.FaultHandler;

public class ImageOracle {
    private static final LeaderAndEpoch LEADER = new LeaderAndEpoch(OptionalInt.of(1), 1);

    private MetadataBatchLoader loader;
    private MetadataImage image;
    private long offset;

    public static void main(String[] args) throws Exception {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.US_ASCII));
        PrintStream out = new PrintStream(System.out, false, StandardCharsets.UTF_8);
        ImageOracle oracle = new ImageOracle();
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            try {
                out.println("ok" + oracle.respond(line.split(" ")));
            } catch (Throwable t) {
                out.println("refused " + (t + ": " + t.getCause()).replaceAll("\\s+", " "));
            }
            out.flush();
        }
    }

    private String respond(String[] words) throws Exception {
        List<ApiMessageAndVersion> records = new ArrayList<>();
        for (String word : Arrays.copyOfRange(words, 1, words.length)) {
            byte[] bytes = HexFormat.of().parseHex(word);
            records.add(MetadataRecordSerde.INSTANCE.read(new ByteBufferAccessor(ByteBuffer.wrap(bytes)), bytes.length));
        }
        switch (words[0]) {
            case "types":
                return Arrays.stream(MetadataRecordType.values()).map(type -> " " + type.id()).reduce("", String::concat);
            case "reset":
                reset();
                return "";
            case "load":
                loader.loadBatch(Batch.data(offset, 1, 0, 1, records), LEADER);
                offset += records.size();
                Method flush = method(MetadataBatchLoader.class, "maybeFlushBatches");
                flush.invoke(loader, Arrays.copyOf(new Object[] {LEADER, true}, flush.getParameterCount()));
                return write(image);
            case "try":
                MetadataDelta delta = new MetadataDelta.Builder().setImage(image).build();
                delta.replay(records.get(0).message());
                return write(delta.apply(image.provenance()));
            default:
                throw new IllegalArgumentException(words[0]);
        }
    }

    /** By reflection, because Kafka 4 has moved LogContext and added a filter for configs. */
    private void reset() throws Exception {
        Constructor<?> constructor = MetadataBatchLoader.class.getConstructors()[0];
        Class<?>[] types = constructor.getParameterTypes();
        FaultHandler faults = (message, cause) -> {
            throw new IllegalStateException(message, cause);
        };
        MetadataBatchLoader.MetadataUpdater updater = (delta, updated, manifest) -> image = updated;
        List<Object> arguments = new ArrayList<>(List.of(types[0].getConstructor().newInstance(), Time.SYSTEM, faults, updater));
        if (types.length > arguments.size()) {
            arguments.add(types[4].getField("TRUE").get(null));
        }
        loader = (MetadataBatchLoader) constructor.newInstance(arguments.toArray());
        image = MetadataImage.EMPTY;
        offset = 0;
    }

    private static String write(MetadataImage image) throws Exception {
        ImageWriterOptions.Builder options = new ImageWriterOptions.Builder(image);
        // Without it the writer omits these fields of the image while the feature is off.
        Method withElr = method(options.getClass(), "setEligibleLeaderReplicasEnabled");
        if (withElr != null) {
            withElr.invoke(options, true);
        }
        RecordListWriter writer = new RecordListWriter();
        image.write(writer, options.build());
        StringBuilder text = new StringBuilder();
        for (ApiMessageAndVersion record : writer.records()) {
            ObjectSerializationCache cache = new ObjectSerializationCache();
            ByteBuffer bytes = ByteBuffer.allocate(MetadataRecordSerde.INSTANCE.recordSize(record, cache));
            MetadataRecordSerde.INSTANCE.write(record, cache, new ByteBufferAccessor(bytes));
            text.append(' ').append(HexFormat.of().formatHex(bytes.array()));
        }
        return text.toString();
    }

    private static Method method(Class<?> type, String name) {
        return Arrays.stream(type.getMethods()).filter(it -> it.getName().equals(name)).findAny().orElse(null);
    }
}
