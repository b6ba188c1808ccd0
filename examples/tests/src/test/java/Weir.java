import java.io.IOException;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;

/** A JUnit extension that gives each test a broker of its own. */
final class Weir implements BeforeEachCallback, AfterEachCallback {
  private final String topics;
  private Process broker;
  private String bootstrapServer;

  /** {@code topics} is a value of {@code create.topics}, such as {@code orders:3}. */
  Weir(String topics) {
    this.topics = topics;
  }

  String bootstrapServer() {
    return bootstrapServer;
  }

  @Override
  public void beforeEach(ExtensionContext context) throws IOException {
    broker = new ProcessBuilder("weir", "server", "--temporary", "--log-level", "warn", "--override", "create.topics=" + topics)
        .redirectError(ProcessBuilder.Redirect.INHERIT)
        .start();
    bootstrapServer = broker.inputReader().readLine();
    if (bootstrapServer == null) {
      throw new IOException("weir has not started; its log says why");
    }
  }

  @Override
  public void afterEach(ExtensionContext context) throws InterruptedException {
    if (broker != null) {
      broker.destroy();
      broker.waitFor();
    }
  }
}
