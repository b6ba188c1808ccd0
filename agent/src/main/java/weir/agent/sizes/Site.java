package weir.agent.sizes;

import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import weir.agent.SizeProbe;

/** The places at which a broker's classes call the SizeProbe. Each works without the others. */
final class Site {
    static final String PROCESSOR = "kafka/network/Processor";
    private static final String COMMON = "org/apache/kafka/common/";
    private static final String LOG = "org/apache/kafka/storage/internals/log/";
    private static final String VALIDATOR = LOG + "LogValidator";
    /** It stands for all generated readers of what clients send, which have the same code. */
    private static final String READER = COMMON + "message/MetadataRequestData";
    private static final Pattern READERS = Pattern.compile(COMMON + "message/(\\w+RequestData|ConsumerProtocol\\w+)(\\$\\w+)?");
    private static final String ALLOCATE = "java/nio/ByteBuffer\\.allocate\\(.*";
    private static final String ADD = ".*(List|Collection)\\.add\\(L[^;]*;\\)Z";
    private static final String SKIP_RECORD = "readPartiallyFrom\\(.*";
    private static final String SKIP_BYTES = ".*\\.skipBytes\\(L[^;]*;I\\)V";
    private static final String HEADER = COMMON + "header/internals/RecordHeader";
    private static final String ANY = ".*";

    /** Kafka has limits of its own here from 4.2.2, 4.3.2 and 4.4.0 on. */
    static final List<Site> REQUESTS = Arrays.asList(
        new Site("enterRequest", "\\$anonfun\\$processCompletedReceives\\$\\d+\\(L[^;]*;L[^;]*/NetworkReceive;\\)V", PROCESSOR).with(0, 1),
        new Site("arrayLength", "read\\(.*", READER).at(".*(List|Collection)\\.<init>\\(I\\)V"),
        new Site("element", "read\\(.*", READER).at(ADD),
        new Site("taggedField", "readUnknownTaggedField\\(Ljava/util/List;.*", COMMON + "protocol/Readable").with(1));

    /** Where a release checks max.decompressed.message.bytes, these places follow that check. */
    static final List<Site> RECORDS = Arrays.asList(
        new Site("enterProduce", "validateMessagesAndAssignOffsets\\(.*", VALIDATOR).with(0),
        new Site("element", "validateMessagesAndAssignOffsetsCompressed\\(.*", VALIDATOR).at(ADD),
        new Site("buffer", ANY, VALIDATOR).at(ALLOCATE),
        new Site("recordError", "<init>\\(L[^;]*;L[^;]*;\\)V", VALIDATOR + "$ApiRecordError"),
        new Site("buffer", "expandBuffer\\(.*", COMMON + "utils/ByteBufferOutputStream", COMMON + "utils/internals/ByteBufferOutputStream")
            .at(ALLOCATE),
        new Site("buffer", "readFrom\\(.*", record("DefaultRecord")).at(ALLOCATE),
        new Site("headers", "readHeaders\\(L[^;]*;I\\).*", record("DefaultRecord")).with(1),
        new Site("skippedRecord", SKIP_RECORD, record("DefaultRecord")).at(".*\\.sizeOfVarint\\(I\\)I"),
        // The method skips the key, the value, and then in a loop the key and the value of each header.
        new Site("skippedHeaderKey", SKIP_RECORD, record("DefaultRecord")).at(SKIP_BYTES).only(3),
        new Site("skippedHeaderValue", SKIP_RECORD, record("DefaultRecord")).at(SKIP_BYTES).only(4),
        new Site("decodeHeaderKey", "key\\(.*", HEADER).at(".*/Utils\\.utf8\\(Ljava/nio/ByteBuffer;I\\).*"),
        new Site("copyHeaderValue", "value\\(.*", HEADER).at(".*/Utils\\.toArray\\(Ljava/nio/ByteBuffer;\\).*"),
        new Site("encodeHeaderKey", "writeTo\\(.*", record("DefaultRecord")).at(".*/Utils\\.utf8\\(Ljava/lang/String;\\).*"),
        new Site("enterRecords", "(iterator|streamingIterator)\\(.*", record("DefaultRecordBatch")).with(0),
        new Site("element", "iterator\\(.*", record("DefaultRecordBatch")).at(ADD),
        new Site("enterRecords", "iterator\\(L.*", record("AbstractLegacyRecordBatch")).with(0),
        new Site("buffer", "nextBatch\\(.*", record("AbstractLegacyRecordBatch$DataLogInputStream")).at(ALLOCATE),
        new Site("element", "<init>\\(.*", record("AbstractLegacyRecordBatch$DeepRecordsIterator")).at(".*Deque\\.addLast\\(.*"),
        new Site("array", "(readFully|hasNextChunk)\\(.*", "org/xerial/snappy/SnappyInputStream").at(SizePatch.NEW_BYTE_ARRAY),
        new Site("enterRecords", "searchForTimestamp\\(.*", record("FileRecords")).with(0),
        new Site("cleaning", "doClean\\(L[^;]*/LogToClean;.*", "kafka/log/Cleaner", LOG + "Cleaner").with(1),
        // The static method of this name only serves the other.
        new Site("enterRecords", "filterTo\\((?!.*Iterable).*", record("MemoryRecords")).with(0),
        new Site("element", "filterBatch\\(.*", record("MemoryRecords")).at(ADD));

    private static final Set<String> CLASSES =
        Stream.concat(REQUESTS.stream(), RECORDS.stream()).flatMap(site -> site.classes.stream()).collect(Collectors.toSet());

    final Method hook;
    /** It matches a method's name with its descriptor. */
    final Pattern method;
    /** The names of one class in different releases. */
    final List<String> classes;
    /** It matches the owner, name and descriptor of a call. Null for the start of the method. */
    Pattern instruction;
    /** Which of a method's matching instructions is meant, from 1 on, or 0 for all. */
    int occurrence;
    /** The local variables that are the arguments at the start of the method. */
    int[] variables = {};

    private Site(String hook, String method, String... classes) {
        this.hook = hook(hook);
        this.method = Pattern.compile(method);
        this.classes = Arrays.asList(classes);
    }

    static Method hook(String name) {
        return Arrays.stream(SizeProbe.class.getMethods()).filter(it -> it.getName().equals(name)).findAny().get();
    }

    private static String[] record(String name) {
        return new String[] {COMMON + "record/" + name, COMMON + "record/internal/" + name};
    }

    private Site at(String pattern) {
        instruction = Pattern.compile(pattern);
        return this;
    }

    private Site only(int number) {
        occurrence = number;
        return this;
    }

    private Site with(int... locals) {
        variables = locals;
        return this;
    }

    /** It runs while the JVM loads any class, so it must not load one itself. */
    static boolean anyIn(String className) {
        return CLASSES.contains(className) || className.startsWith(COMMON) && READERS.matcher(className).matches();
    }

    boolean isIn(String className) {
        return classes.contains(className) || classes.contains(READER) && READERS.matcher(className).matches();
    }

    /** Whether the method must call {@link SizeProbe#leave}, however it ends. */
    boolean enters() {
        return hook.getName().startsWith("enter");
    }

    @Override
    public String toString() {
        return classes.get(0).replaceFirst(".*/", "") + ":" + hook.getName();
    }
}
