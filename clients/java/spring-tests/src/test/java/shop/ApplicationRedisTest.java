package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.List;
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
    String options =
        "--tls-port %s --tls-cert-file redis.pem --tls-key-file redis.key --tls-auth-clients no --dir %s";

    try (RedisServer redis = RedisServer.start(options.formatted(port, directory).split(" "))) {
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
