package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Value;

/** Without {@code leasehold.url}, the locks are in the Redis that Spring uses. */
class ApplicationRedisTest {
  private static final List<Class<?>> WITH_BEAN =
      List.of(RedisContainer.SpringData.class, Container.class);

  static class Container implements RedisContainer {
    @Value("${container.port}")
    int port;

    @Override
    public String getPassword() {
      return "p@ss";
    }

    @Override
    public Standalone getStandalone() {
      return Standalone.of("127.0.0.1", port, 3);
    }
  }

  @Test
  void connectionDetailsBeanNamesTheStore() throws Exception {
    try (RedisServer redis = RedisServer.start("--requirepass", "p@ss");
        App app = App.start(WITH_BEAN, "leasehold.url=", "container.port=" + redis.port())) {
      assertLocksIn(app, "redis://:p%40ss@127.0.0.1:" + redis.port() + "/3");
      assertThat(app.warnings()).isEmpty();
    }
  }

  @Test
  void propertiesWinOverTheBeanWithAWarning() throws Exception {
    int ofBean = Ports.freePort();

    try (RedisServer redis = RedisServer.start();
        App app =
            App.start(
                WITH_BEAN,
                "leasehold.url=",
                "container.port=" + ofBean,
                "spring.data.redis.url=" + redis.url())) {
      assertLocksIn(app, redis.url());
      assertThat(app.warnings())
          .singleElement()
          .asString()
          .contains(redis.url(), ":" + ofBean)
          .doesNotContain("p%40ss");
    }
  }

  @Test
  void ignoredDatabaseAndPrefixAreLogged() throws Exception {
    try (RedisServer redis = RedisServer.start();
        App app =
            App.start(
                List.of(),
                "leasehold.url=",
                "spring.data.redis.url=" + redis.url() + "?prefix=shop:",
                "spring.data.redis.database=3")) {
      assertLocksIn(app, redis.url());
      assertThat(app.warnings())
          .satisfiesExactly(
              warning -> assertThat(warning).contains("spring.data.redis.database", "database 0"),
              warning -> assertThat(warning).contains("option prefix", "\"leasehold:\""));
    }
  }

  @Test
  void defaultBeanForLocalhostDoesNotCount() throws Exception {
    String port = "spring.data.redis.port=" + Ports.freePort();

    assertThatThrownBy(() -> App.start(RedisContainer.SpringData.class, "leasehold.url=", port))
        .hasMessageContaining("set leasehold.url");
  }

  @Test
  void serverIsVerifiedWithTheTrustStoreOfTheJvm(@TempDir Path directory) throws Exception {
    createCertificate(directory);
    int port = Ports.freePort();
    String[] properties = {"leasehold.url=", "spring.data.redis.url=rediss://127.0.0.1:" + port};

    try (RedisServer redis = startWithTls(port, directory)) {
      assertThatThrownBy(
              () -> {
                try (App app = App.start(List.of(), properties)) {
                  assertLocksIn(app, redis.url());
                }
              })
          .hasMessageContaining("not trusted");

      System.setProperty("javax.net.ssl.trustStore", directory.resolve("trust.jks").toString());
      try (App app = App.start(List.of(), properties)) {
        assertLocksIn(app, redis.url());
      } finally {
        System.clearProperty("javax.net.ssl.trustStore");
      }
    }
  }

  @Test
  void locksSurviveTheDeletionOfTheExportedTrustStore(@TempDir Path directory) throws Exception {
    createCertificate(directory);
    int port = Ports.freePort();
    String[] properties = {
      "leasehold.url=",
      "leasehold.program=" + tracedAgent(directory),
      "spring.data.redis.url=rediss://127.0.0.1:" + port
    };

    System.setProperty("javax.net.ssl.trustStore", directory.resolve("trust.jks").toString());
    try (RedisServer redis = startWithTls(port, directory);
        App app = App.start(List.of(), properties)) {
      assertLocksIn(app, redis.url());
      Path export = exportOf(directory.resolve("redis.pem"));

      // The running agent reconnects without the file.
      Files.delete(export);
      redis.send("CLIENT KILL TYPE normal");
      redis.send("CLIENT KILL TYPE pubsub");
      assertLocksIn(app, redis.url());

      killAgent(app, directory);
      assertLocksIn(app, redis.url());

      // A later context of this JVM uses the same export.
      Files.delete(export);
      try (App later = App.start(List.of(), properties)) {
        assertLocksIn(later, redis.url());
      }
    } finally {
      System.clearProperty("javax.net.ssl.trustStore");
    }
  }

  /** Returns a script that writes its process ID to a file, and becomes the agent. */
  private static Path tracedAgent(Path directory) throws Exception {
    Path script = directory.resolve("agent");
    String text = "#!/bin/sh\necho $$ > \"$0.pid\"\nexec \"$LEASEHOLD_PROGRAM\" \"$@\"\n";

    // Linux refuses to execute a file while a child of this JVM has inherited it for writing.
    String write = "printf %s \"$1\" > \"$0\" && chmod +x \"$0\"";
    Process writer = new ProcessBuilder("sh", "-c", write, script.toString(), text).start();
    assertThat(writer.waitFor()).isZero();
    return script;
  }

  /** Returns once the client has noticed the agent's death. */
  private static void killAgent(App app, Path directory) throws Exception {
    CountDownLatch lost = new CountDownLatch(1);
    app.bean(Leasehold.class).acquire("witness").onLost(loss -> lost.countDown());
    long agent = Long.parseLong(Files.readString(directory.resolve("agent.pid")).strip());

    ProcessHandle.of(agent).orElseThrow().destroyForcibly();

    assertThat(lost.await(1, TimeUnit.MINUTES)).isTrue();
  }

  private static Path exportOf(Path certificate) throws Exception {
    String pem = Files.readString(certificate);
    Path temporary = Path.of(System.getProperty("java.io.tmpdir"));

    try (var files = Files.newDirectoryStream(temporary, "leasehold-trust-*.pem")) {
      for (Path file : files) {
        try {
          if (Files.readString(file).contains(pem)) {
            return file;
          }
        } catch (IOException e) {
          // The file belongs to another JVM.
        }
      }
    }
    throw new AssertionError("no exported file contains " + certificate);
  }

  private static RedisServer startWithTls(int port, Path directory) throws IOException {
    String options =
        "--tls-port %s --tls-cert-file redis.pem --tls-key-file redis.key --tls-auth-clients no --dir %s";
    return RedisServer.start(options.formatted(port, directory).split(" "));
  }

  private static void createCertificate(Path directory) throws Exception {
    String command =
        "openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=redis -keyout redis.key -out redis.pem -addext subjectAltName=IP:127.0.0.1";
    assertThat(
            new ProcessBuilder(command.split(" ")).directory(directory.toFile()).start().waitFor())
        .isZero();

    KeyStore store = KeyStore.getInstance("JKS");
    store.load(null, null);
    try (InputStream pem = Files.newInputStream(directory.resolve("redis.pem"));
        OutputStream file = Files.newOutputStream(directory.resolve("trust.jks"))) {
      store.setCertificateEntry(
          "redis", CertificateFactory.getInstance("X.509").generateCertificate(pem));
      store.store(file, new char[0]);
    }
  }

  private static void assertLocksIn(App app, String url) throws Exception {
    try (Leasehold store = Leasehold.connect(url);
        Hold hold = app.bean(Leasehold.class).acquire("order")) {
      assertThat(App.isHeld(store, "order")).isTrue();
    }
  }
}
