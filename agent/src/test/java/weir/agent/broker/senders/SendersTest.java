package weir.agent.broker.senders;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import weir.agent.Seed;
import weir.agent.core.Options;
import weir.agent.core.Text;

/** Seeded properties of the agent's parser, escapes and table. */
final class SendersTest {
    @Test
    void optionsHeadersAndNamesAreBoundedAndTheTableKeepsTheLargestSenders() throws Exception {
        Random random = new Random(Seed.VALUE);
        for (int i = 0; i < 3000; i++) {
            options(random);
            escapes(random);
            header(random);
            produceTimeout(random);
        }
        assert window("window=65535") < 0 && window("window=64k") == 65536 && window("window=64MiB") > 0 && window("window=67108865") < 0;
        assert window("requests=1023") < 0 && window("requests=1k") > 0 && window("requests=1g") > 0 && window("requests=1025m") < 0;
        assert window("heap=1023k") < 0 && window("heap=1m") > 0 && window("heap=1TiB") > 0 && window("heap=1025g") < 0;
        assert new Options("heap=4GiB").heapBytes() == 4L << 30 && new Options("").heapBytes() == 0;
        table(random);
    }

    private static int window(String text) {
        try {
            return new Options(text).windowBytes();
        } catch (IllegalArgumentException e) {
            assert e.getMessage().matches("(unknown|invalid) option '.*': use .*") : e;
            return -1;
        }
    }

    private static String join(Random random, int count, String... pieces) {
        StringBuilder text = new StringBuilder();
        random.ints(count, 0, pieces.length).forEach(i -> text.append(pieces[i]));
        return text.toString();
    }

    private static void options(Random random) {
        long number = random.nextLong() >>> 1 + random.nextInt(63);
        int unit = random.nextInt(4);
        double bytes = number * Math.pow(1024, unit);
        String text = "window=" + number + new String[] {"", "KiB", "m", "G"}[unit];
        assert window(text) == (bytes >= 64 << 10 && bytes <= 64 << 20 ? bytes : -1) : text;
        int any = window(join(random, random.nextInt(6), "window=", "requests=", "heap=", "off", ",", "64", "99999", "k", "MiB", "-", "\n", "="));
        assert any <= 0 || any >= 64 << 10 && any <= 64 << 20;
    }

    private static void escapes(Random random) throws IOException {
        String text = join(random, random.nextInt(120), "a", "7", "${env:A}", "\n", "\033[", "<b>", "\"", " ", "%", "\u202e", "\u4e2d", "\0");
        String word = Text.escape(text);
        assert word.matches("[\\w%:/.]{0,262}") : word;
        assert word.endsWith("...") ? word.length() > 256 : java.net.URLDecoder.decode(word, "UTF-8").equals(text) : word;
    }

    private static void header(Random random) {
        ByteBuffer request = ByteBuffer.allocate(Header.MAX_BYTES);
        random.nextBytes(request.array());
        assert Header.parse(request, Header.MAX_BYTES).apiKey == request.getShort(0);
        String id = join(random, random.nextInt(400), "a", "7", " ");
        request.putLong(0).putShort((short) id.length()).put(id.getBytes(), 0, Math.min(id.length(), request.remaining()));
        int arrived = random.nextInt(Header.MAX_BYTES + 1);
        Header header = Header.parse(request, arrived);
        assert arrived < request.position() ? header == null : Text.escape(header.clientId).equals(Text.escape(id)) : id;
    }

    private static void produceTimeout(Random random) {
        short version = (short) random.nextInt(14);
        int idBytes = random.nextInt(100) - 1;
        int timeoutMs = 1 + random.nextInt(Integer.MAX_VALUE);
        ByteBuffer request = ByteBuffer.allocate(Header.MAX_BYTES).putShort((short) 0).putShort(version).putInt(1).putShort((short) 1);
        request.put((byte) 'a');
        if (version >= 9) {
            request.put((byte) 0).put((byte) (idBytes + 1)).put(new byte[Math.max(0, idBytes)]);
        } else if (version >= 3) {
            request.putShort((short) idBytes).put(new byte[Math.max(0, idBytes)]);
        }
        request.putShort((short) -1).putInt(timeoutMs);
        int arrived = 11 + random.nextInt(150);
        assert Header.parse(request, arrived).timeoutMs == (arrived < request.position() ? 0 : timeoutMs) : version;
        request.put(11 + random.nextInt(8), (byte) random.nextInt()).put(11, (byte) (random.nextBoolean() ? 0 : random.nextInt()));
        assert Header.parse(request, arrived).timeoutMs >= 0;
    }

    private static void table(Random random) {
        Table table = new Table(0);
        int[] largest = new int[5000];
        int lines = 0;
        assert table.takeLogLine(0) == null;
        for (int second = 0; second < 12000; second++) {
            int sender = random.nextInt(largest.length);
            int bytes = random.nextInt(1 << 30);
            largest[sender] = Math.max(largest[sender], bytes);
            table.add("client=" + sender, bytes, "t", second);
            assert second % 100 != 0 || table.rows().toString().contains("client=" + sender + " ");
            String line = table.takeLogLine(TimeUnit.SECONDS.toNanos(second));
            assert line == null || line.endsWith(lines++ == 0 ? "suppressed=0" : "suppressed=59") : line;
        }
        Arrays.sort(largest);
        List<String> rows = table.rows();
        assert lines == 200 && rows.size() == 32;
        for (int i = 0; i < Table.LARGEST_ROWS; i++) {
            assert rows.get(i).startsWith("bytes=" + largest[largest.length - 1 - i] + " ");
        }
        for (int i = 0; i < Table.MAX_ROWS; i++) {
            table.add("later=" + i, 1, "t", 2 * Table.LARGEST_AGE_MS);
        }
        assert table.rows().stream().allMatch(row -> row.contains("later="));
    }
}
