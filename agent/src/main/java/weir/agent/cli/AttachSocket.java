package weir.agent.cli;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.SocketChannel;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.Properties;
import weir.agent.core.Internals;

/** Speaks version 1 of HotSpot's attach protocol, so that a JRE is enough to attach. */
final class AttachSocket implements Connection {
    private static final int MAX_RESPONSE_BYTES = 4 << 20;
    private static final boolean HAS_UNIX_SOCKETS = Internals.release() >= 16;
    /** A JRE before 16 cannot open a Unix domain socket. Every Debian and Ubuntu image has Perl. */
    private static final String RELAY = "use Socket; socket(S, AF_UNIX, SOCK_STREAM, 0) && connect(S, pack_sockaddr_un($ARGV[0]))"
        + " or die qq($!\\n); undef $/; syswrite(S, <STDIN>); print <S>";
    private final Path socket;

    AttachSocket(Path socket) {
        this.socket = socket;
    }

    static boolean isAvailable() throws InterruptedException {
        try {
            return HAS_UNIX_SOCKETS || new ProcessBuilder("perl", "-e", "use Socket").start().waitFor() == 0;
        } catch (IOException e) {
            return false;
        }
    }

    @Override
    public Properties agentProperties() throws Exception {
        Properties properties = new Properties();
        properties.load(new ByteArrayInputStream(call("agentProperties", "", "", "").getBytes(StandardCharsets.ISO_8859_1)));
        return properties;
    }

    @Override
    public void loadAgent(String jar, String options) throws Exception {
        String result = call("load", "instrument", "false", jar + "=" + options).trim();
        if (!result.matches("(return code: )?0")) {
            throw new IOException("the JVM did not load " + jar + ": "
                + (result.matches("(return code: )?100") ? "its user needs read access to that file and its directories" : result));
        }
    }

    private String call(String... words) throws IOException, ReflectiveOperationException {
        ByteArrayOutputStream response = new ByteArrayOutputStream();
        try (InputStream input = send(("1\0" + String.join("\0", words) + "\0").getBytes(StandardCharsets.UTF_8))) {
            byte[] chunk = new byte[8192];
            for (int count; response.size() < MAX_RESPONSE_BYTES && (count = input.read(chunk)) > 0;) {
                response.write(chunk, 0, count);
            }
            if (response.size() == 0) {
                throw new IOException("the connection has ended");
            }
        } catch (IOException e) {
            throw new IOException("no response on " + socket + " (" + e.getMessage() + "): run this command as the JVM's user and group,"
                + " and remove that file if an earlier process has left it", e);
        }
        String text = response.toString("ISO-8859-1");
        if (!text.startsWith("0\n")) {
            throw new IOException("the JVM refused the command: " + text.trim());
        }
        return text.substring(2);
    }

    private InputStream send(byte[] request) throws IOException, ReflectiveOperationException {
        if (HAS_UNIX_SOCKETS) {
            Object address = Class.forName("java.net.UnixDomainSocketAddress").getMethod("of", Path.class).invoke(null, socket);
            SocketChannel channel = SocketChannel.open((SocketAddress) address);
            channel.write(ByteBuffer.wrap(request));
            return Channels.newInputStream(channel);
        }
        Process relay = new ProcessBuilder("perl", "-e", RELAY, socket.toString()).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        try (OutputStream output = relay.getOutputStream()) {
            output.write(request);
        }
        return relay.getInputStream();
    }
}
