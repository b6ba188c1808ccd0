package weirtest;

import static java.nio.file.StandardOpenOption.DELETE_ON_CLOSE;
import static java.nio.file.StandardOpenOption.READ;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.kafka.common.utils.Utils;

/**
 * Stores segments below `rsm.config.root` with Hadoop's client.
 *
 * The incident's plug-in left each reader thread with a direct buffer of a whole fetch, as one large read from a channel does.
 * Hadoop's client reads in packets, so with `rsm.config.staging.dir`, reads pass through a local file to have that effect.
 */
public final class HdfsStorage extends OneFileStorage {
    private Path root;
    private FileSystem files;
    private String stagingDir;

    @Override
    public void configure(Map<String, ?> configs) {
        root = new Path((String) configs.get("root"));
        stagingDir = (String) configs.get("staging.dir");
        Configuration configuration = new Configuration();
        configuration.set("dfs.replication", "1");
        try {
            files = root.getFileSystem(configuration);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    @Override
    OutputStream create(String name) throws IOException {
        return files.create(new Path(root, name), false);
    }

    @Override
    InputStream open(String name, long position) throws IOException {
        FSDataInputStream in = files.open(new Path(root, name));
        in.seek(position);
        return stagingDir == null ? in : staged(in);
    }

    private InputStream staged(InputStream source) throws IOException {
        FileChannel file = FileChannel.open(Files.createTempFile(Paths.get(stagingDir), "staged-", ""), READ, WRITE, DELETE_ON_CLOSE);
        return new FilterInputStream(source) {
            @Override
            public int read(byte[] bytes, int offset, int length) throws IOException {
                int count = source.readNBytes(bytes, offset, length);
                Utils.writeFully(file.position(0), ByteBuffer.wrap(bytes, offset, count));
                Utils.readFully(file, ByteBuffer.wrap(bytes, offset, count), 0);
                return count == 0 && length > 0 ? -1 : count;
            }

            @Override
            public void close() throws IOException {
                file.close();
                source.close();
            }
        };
    }

    @Override
    void delete(String name) throws IOException {
        files.delete(new Path(root, name), false);
    }

    @Override
    public void close() throws IOException {
        files.close();
    }
}
