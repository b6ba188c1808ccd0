package weir.agent.patch;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.util.Collections;
import java.util.EnumSet;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.commons.ClassRemapper;
import org.objectweb.asm.commons.Remapper;
import weir.agent.hook.Feature;
import weir.agent.hook.Hook;

/** Checks the table against kafka-clients 3.9.2. The process tests cover the other releases, the brokers and the JDKs. */
class PlacesTest {
    private static final String KAFKA = "org/apache/kafka";

    @Test
    void everyHookHasARowUnlessTheAgentsOwnCodeCallsIt() {
        Set<Hook> withoutRow = EnumSet.allOf(Hook.class);
        for (Feature feature : Feature.values()) {
            Places.of(feature).stream().filter(place -> place.edit instanceof Call).map(place -> (Call) place.edit).forEach(call -> {
                assertEquals(feature, call.hook.feature);
                withoutRow.remove(call.hook);
                withoutRow.remove(call.end);
            });
        }
        assertEquals(EnumSet.of(Hook.DIRECT_SHORTAGE, Hook.READ, Hook.GRANT, Hook.DELIVERED), withoutRow);
    }

    @ParameterizedTest
    @CsvSource({
        "CONSUMERS, createFetchRequest, 'AbstractFetch: it has 0 places for MAX_WAIT, not 1'",
        "CONSUMERS, nextInLineFetch, 'FetchBuffer: it has no member nextInLineFetch'",
        "PRODUCERS, closeForRecordAppends, 'ProducerBatch: it has 0 places for BATCH_FULL, not 1'",
        "WRONG_PORT, maxSize, 'NetworkReceive: it has 0 places for the check of a size, not 1'"})
    void aForkIsNotPatchedAtAll(Feature feature, String renamed, String difference) {
        Site original = new Site(Places.of(feature), getClass().getClassLoader(), KAFKA, "");
        assertNull(original.failure());
        assertEquals(Collections.emptyList(), original.omitted);

        Site fork = new Site(Places.of(feature), renaming(renamed), KAFKA, "");
        assertTrue(fork.failure().endsWith(difference), fork.failure());
        Places.of(feature).forEach(place -> place.classes.forEach(name -> assertTrue(fork.placesIn(KAFKA + name).isEmpty())));
    }

    private ClassLoader renaming(String member) {
        Remapper names = new Remapper(Opcodes.ASM9) {
            @Override
            public String mapMethodName(String owner, String name, String descriptor) {
                return name.equals(member) ? "other" : name;
            }

            @Override
            public String mapFieldName(String owner, String name, String descriptor) {
                return mapMethodName(owner, name, descriptor);
            }
        };
        return new ClassLoader(getClass().getClassLoader()) {
            @Override
            public InputStream getResourceAsStream(String name) {
                try (InputStream file = super.getResourceAsStream(name)) {
                    ClassWriter writer = new ClassWriter(0);
                    new ClassReader(file).accept(new ClassRemapper(writer, names), 0);
                    return new ByteArrayInputStream(writer.toByteArray());
                } catch (IOException e) {
                    throw new UncheckedIOException(e);
                }
            }
        };
    }
}
