package org.apache.kafka;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.GatheringByteChannel;

/** Stands for Kafka's code. The window splits a write to a file only if such a class makes it, and the file is named as a segment. */
public final class Log {
    public static final String SEGMENT = "00000000000000000000.log";

    public static int write(GatheringByteChannel channel, ByteBuffer buffer) throws IOException {
        return channel.write(buffer);
    }

    public static long write(GatheringByteChannel channel, ByteBuffer[] buffers, int offset, int length) throws IOException {
        return channel.write(buffers, offset, length);
    }
}
