import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Random;
import java.util.zip.CRC32;

/** Seeded buffers of every kind, with sizes around the window's. */
final class Buffers {
    static final int WINDOW = 64 << 10;
    private static final byte[] NOISE = new byte[16 << 20];

    static {
        new Random(1).nextBytes(NOISE);
    }

    static int size(Random random) {
        int[] sizes = {0, random.nextInt(100), random.nextInt(WINDOW), (1 + random.nextInt(3)) * WINDOW + random.nextInt(3) - 1,
            random.nextInt(8 * WINDOW)};
        return sizes[random.nextInt(sizes.length)];
    }

    static ByteBuffer heap(Random random, int size) {
        int from = random.nextInt(NOISE.length - size);
        return ByteBuffer.wrap(Arrays.copyOfRange(NOISE, from, from + size));
    }

    /** It has an array offset, a mark, and bytes before its position and after its limit. */
    static ByteBuffer any(Random random, int size, boolean isSource) {
        ByteBuffer whole = heap(random, size + 30);
        if (random.nextInt(6) == 0) {
            whole = ByteBuffer.allocateDirect(size + 30).put(whole);
        }
        whole.position(random.nextInt(10));
        ByteBuffer buffer = isSource && random.nextInt(4) == 0 ? whole.slice().asReadOnlyBuffer() : whole.slice();
        buffer.position(random.nextInt(10)).mark().limit(buffer.position() + size);
        return buffer;
    }

    /** Sometimes more than IOV_MAX. */
    static ByteBuffer[] several(Random random, boolean isSource) {
        ByteBuffer[] buffers = new ByteBuffer[random.nextInt(25) == 0 ? 1100 : 1 + random.nextInt(6)];
        Arrays.setAll(buffers, i -> any(random, buffers.length > 6 ? random.nextInt(300) : size(random), isSource));
        return buffers;
    }

    static long remaining(ByteBuffer... buffers) {
        return Arrays.stream(buffers).mapToLong(ByteBuffer::remaining).sum();
    }

    /** A checksum of all bytes, positions, limits and marks. */
    static long state(ByteBuffer... buffers) {
        CRC32 sum = new CRC32();
        for (ByteBuffer buffer : buffers) {
            sum.update((buffer.position() + " " + buffer.limit() + " " + buffer.duplicate().reset().position()).getBytes());
            sum.update((ByteBuffer) buffer.duplicate().clear());
        }
        return sum.getValue();
    }
}
