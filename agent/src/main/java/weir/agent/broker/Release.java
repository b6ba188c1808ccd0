package weir.agent.broker;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.FieldVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;

/** Recognizes a broker by its class files, including those that it has not loaded yet. */
final class Release {
    static final String APIS = "kafka/server/KafkaApis";
    static final String FETCHER = "kafka/server/AbstractFetcherThread";
    private static final String NETWORK = "org/apache/kafka/common/network/";
    private static final String RECORD = "org/apache/kafka/common/record/";
    private static final String LOG = "org/apache/kafka/storage/internals/log/";
    private static final String REMOTE_3 = "kafka/log/remote/";
    private static final String REMOTE_4 = "org/apache/kafka/server/log/remote/storage/";
    private static final List<Shape> BROKER = Arrays.asList(
        new Shape(APIS).calls("handling", "handled"),
        new Shape(FETCHER).calls("replicated"),
        new Shape("kafka/network/RequestChannel$Request", "org/apache/kafka/network/Request").has("context", "bodyAndSize", "processor"),
        new Shape("org/apache/kafka/common/requests/RequestContext").has("header", "connectionId"),
        new Shape("org/apache/kafka/common/protocol/ApiKeys").has("id", "clusterAction"),
        new Shape(NETWORK + "Selector").calls("polling", "muteWaiting").has("channels", "maxReceiveSize"),
        new Shape(NETWORK + "NetworkReceive").calls("atReceive").has("memoryPool", "buffer"),
        new Shape(NETWORK + "KafkaChannel").has("id", "receive", "send", "selectionKey", "principal")
            .has("mute", "maybeUnmute", "isMuted", "muteState"),
        new Shape(NETWORK + "KafkaChannel$ChannelMuteState").has("MUTED_AND_RESPONSE_PENDING"));
    private static final Shape READER =
        new Shape(REMOTE_3 + "RemoteLogReader", REMOTE_4 + "RemoteLogReader").calls("submitting", "atRead");
    private static final Shape FETCH_INFO = new Shape(LOG + "RemoteStorageFetchInfo").has("fetchMaxBytes", "fetchInfo");
    private static final List<Shape> REMOTE_READS = Arrays.asList(
        READER,
        FETCH_INFO,
        new Shape(REMOTE_3 + "RemoteLogManager", REMOTE_4 + "RemoteLogManager").calls("atRecords", "searching", "searched")
            .has("remoteStorageReaderThreadPool"),
        new Shape(RECORD + "RemoteLogInputStream", RECORD + "internal/RemoteLogInputStream").calls("atBatch").has("inputStream"),
        new Shape(LOG + "FetchDataInfo").has("empty"),
        new Shape(APIS).has("requestChannel"),
        new Shape("kafka/network/RequestChannel").has("processors"),
        new Shape("kafka/network/Processor").has("thread"),
        new Shape(NETWORK + "NetworkSend").has("send"),
        new Shape(NETWORK + "ByteBufferSend").has("remaining"),
        new Shape(RECORD + "MultiRecordsSend", RECORD + "internal/MultiRecordsSend").has("totalWritten"));

    private Release() {}

    static List<String> patchedClasses() {
        return Stream.concat(BROKER.stream(), REMOTE_READS.stream()).filter(shape -> !shape.calls.isEmpty())
            .flatMap(shape -> shape.names.stream()).collect(Collectors.toList());
    }

    static boolean hasClass(ClassLoader loader, String name) {
        return loader != null && loader.getResource(name + ".class") != null;
    }

    /** Throws an UnsupportedOperationException that names the first difference. */
    static void check(ClassLoader loader) {
        BROKER.forEach(shape -> shape.check(loader));
        // Releases before 3.6 have no remote reads.
        if (READER.nameIn(loader) != null || FETCH_INFO.nameIn(loader) != null) {
            REMOTE_READS.forEach(shape -> shape.check(loader));
        }
    }

    /** What the agent needs of one class, which has different names in different releases. */
    private static final class Shape {
        final List<String> names;
        final List<String> calls = new ArrayList<>();
        final List<String> members = new ArrayList<>();

        Shape(String... names) {
            this.names = Arrays.asList(names);
        }

        Shape calls(String... probeMethods) {
            Collections.addAll(calls, probeMethods);
            return this;
        }

        Shape has(String... fieldsOrMethods) {
            Collections.addAll(members, fieldsOrMethods);
            return this;
        }

        String nameIn(ClassLoader loader) {
            return names.stream().filter(name -> hasClass(loader, name)).findFirst().orElse(null);
        }

        void check(ClassLoader loader) {
            String name = nameIn(loader);
            require(name != null, names.get(0), "is missing");
            MemberNames declared = new MemberNames();
            BrokerPatch patch = new BrokerPatch(declared);
            try (InputStream file = loader.getResourceAsStream(name + ".class")) {
                int skipped = calls.isEmpty() ? ClassReader.SKIP_CODE : ClassReader.SKIP_DEBUG | ClassReader.SKIP_FRAMES;
                new ClassReader(file).accept(patch, skipped);
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
            members.forEach(member -> require(declared.names.contains(member), name, "has no member " + member));
            for (String call : calls) {
                int count = Collections.frequency(patch.calls, call);
                // A method may return in several places, but a second allocation would have an unknown purpose.
                boolean replacesACall = call.startsWith("at");
                require(replacesACall ? count == 1 : count > 0, name, "has " + count + " places for the hook " + call);
            }
        }

        private static void require(boolean holds, String name, String difference) {
            if (!holds) {
                throw new UnsupportedOperationException(name.replace('/', '.') + " " + difference);
            }
        }
    }

    private static final class MemberNames extends ClassVisitor {
        final Set<String> names = new HashSet<>();

        MemberNames() {
            super(Opcodes.ASM9);
        }

        @Override
        public FieldVisitor visitField(int access, String name, String descriptor, String signature, Object value) {
            names.add(name);
            return null;
        }

        @Override
        public MethodVisitor visitMethod(int access, String name, String descriptor, String signature, String[] exceptions) {
            names.add(name);
            return null;
        }
    }
}
