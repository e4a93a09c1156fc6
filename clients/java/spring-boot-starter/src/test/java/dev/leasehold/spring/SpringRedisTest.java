package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Leasehold;
import dev.leasehold.testkit.RedisServer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Optional;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.core.env.SimpleCommandLinePropertySource;
import org.springframework.core.env.StandardEnvironment;

/** The application's {@code spring.data.redis.*} as the store. */
class SpringRedisTest {
  private static Optional<SpringRedis.Store> store(String properties) {
    String[] arguments =
        properties
            .replaceAll("(^| )(?!spring)", "$1spring.data.redis.")
            .replaceAll("(^| )", "$1--")
            .split(" ");
    StandardEnvironment environment = new StandardEnvironment();
    environment.getPropertySources().addFirst(new SimpleCommandLinePropertySource(arguments));
    return SpringRedis.store(environment);
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          host=localhost | redis://localhost:6379/0
          host=::1 port=7 database=3 ssl.enabled=true | rediss://[::1]:7/3
          host=h username=app password=secret@/+ | redis://app:secret%40%2F%2B@h:6379/0
          url=rediss://app:secret%40@h:7/2 host=x password=x database=5 | rediss://app:secret%40@h:7/2
          url=redis://secret@h | redis://:secret@h:6379/0
          cluster.nodes=a:1,b:2 password=secret database=1 | redis+cluster://:secret@a:1,b:2
          cluster.nodes[0]=a:1 cluster.nodes[1]=b:2 ssl.enabled=true | rediss+cluster://a:1,b:2
          sentinel.master=m sentinel.nodes=a:1,b:2 sentinel.password=secret& database=3 host=x | redis+sentinel://a:1,b:2/m/3?sentinel_password=secret%26
          """)
  void thePropertiesBecomeAUrl(String properties, String url) {
    SpringRedis.Store store = store(properties).orElseThrow();

    // Whether the JVM trusts more certificates than the system depends on the machine.
    assertThat(store.url().replaceFirst("\\?ca=.*leasehold-trust-\\d+\\.pem", "")).isEqualTo(url);
    assertThat(store.description()).doesNotContain("secret");
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          url=redis://secret@h database=3 | h:6379/0 | database beside spring.data.redis.url is ignored
          url=redis://h/2 database=0 | h:6379/2 | the locks are in database 2
          url=redis://h database=${UNDEFINED} | h:6379/0 | the locks are in database 0
          url=redis://h database=3 sentinel.master=m sentinel.nodes=a:1 | a:1/m/0 | in database 0
          url=redis://h?db=3 | h:6379/0 | option db in
          url=redis://h/1?password=secret&Database=10 | h:6379/1 | option database in
          url=redis://h?prefix=shop: | h:6379/0 | option prefix in
          url=redis://h?replicas=auto | h:6379/0 | set leasehold.replicas
          url=redis://h?prefix= | h:6379/0 | option prefix in
          url=redis://h?prefix=shop: cluster.nodes=a:1 | a:1 | option prefix in
          sentinel.master=${UNDEFINED} sentinel.nodes=a:1 | a:1/%24%7BUNDEFINED%7D/0 | unexpanded
          """)
  void aSettingWithoutEffectCausesAWarning(String properties, String place, String warning) {
    SpringRedis.Store store = store(properties).orElseThrow();

    assertThat(store.url()).endsWith(place);
    assertThat(store.warnings())
        .singleElement()
        .asString()
        .contains(warning)
        .doesNotContain("secret");
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "host=h database=3",
        "url=redis://h/3",
        "url=redis://h/3 database=3",
        "url=redis://h/3 database=03",
        "url=redis://h/3 database=",
        "url=redis://h/3 database=${UNDEFINED:3}",
        "url=redis://h database=0",
        "url=redis://h/3?db=3",
        "url=redis://h?prefix=leasehold%3A",
        "url=redis://h?timeout=3s&clientName=prefix",
        "url=redis://:a&db=3@h",
        "url=redis://h database=3 cluster.nodes=a:1",
        "sentinel.master=${UNDEFINED:m} sentinel.nodes=a:1 database=3",
        "sentinel.master=$m{1} sentinel.nodes=a:1 password=${secret}"
      })
  void consistentSettingsCauseNoWarning(String properties) {
    assertThat(store(properties).orElseThrow().warnings()).isEmpty();
  }

  @Test
  void aPlaceholderInTheHostIsLeftForTheAgent() {
    assertThat(store("host=${UNDEFINED}").orElseThrow().url())
        .isEqualTo("redis://${UNDEFINED}:6379/0");
  }

  @Test
  void theDefaultOfLocalhostDoesNotCount() {
    assertThat(store("port=6380 database=1 password=secret")).isEmpty();
  }

  @Test
  void aPemBundleNamesTheCertificates(@TempDir Path directory) throws Exception {
    Path file = Files.createFile(directory.resolve("ca.pem"));

    String url =
        store(
                "host=h ssl.bundle=myRedis spring.ssl.bundle.pem.myRedis.truststore.certificate=file:"
                    + file)
            .orElseThrow()
            .url();

    assertThat(url).isEqualTo("rediss://h:6379/0?ca=" + file.toString().replace("/", "%2F"));
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      textBlock =
          """
          url=redis://:secret^@h | url is malformed
          url=http://:secret@h | url must have the form
          sentinel.master=m | needs both master and nodes
          masterreplica.nodes=a:1 | which server is the primary
          host=h ssl.bundle=b spring.ssl.bundle.jks.b.truststore.location=ca.p12 | must be a PEM bundle
          host=h ssl.bundle=b spring.ssl.bundle.pem.b.keystore.certificate=secret | must name PEM files
          host=h ssl.bundle=b spring.ssl.bundle.pem.b.truststore.certificate=base64:secret | must name PEM files
          host=h ssl.bundle=b spring.ssl.bundle.pem.b.keystore.certificate=pom.xml spring.ssl.bundle.pem.b.keystore.private-key-password=secret | encrypted private key
          """)
  void whatCannotBeTranslatedStopsTheApplication(String properties, String reason) {
    assertThatThrownBy(() -> store(properties))
        .hasMessageContainingAll("set leasehold.url", reason)
        .hasMessageNotContaining("secret");
  }

  @Test
  void theLocksAreInTheApplicationsDatabase() throws Exception {
    try (RedisServer redis = RedisServer.start("--requirepass", "p@ss w+rd");
        var app =
            Apps.minimal(
                StartUpTest.Valid.class,
                "leasehold.url=",
                "spring.data.redis.host=127.0.0.1",
                "spring.data.redis.port=" + redis.port(),
                "spring.data.redis.database=3",
                "spring.data.redis.password=p@ss w+rd");
        Leasehold other =
            Leasehold.connect("redis://:p%40ss%20w+rd@127.0.0.1:" + redis.port() + "/3")) {
      other.getLock("a").lock();
      app.getBean(Leasehold.class).ping(Duration.ofMinutes(1));

      assertThat(app.getBean(Leasehold.class).getLock("a").tryLock(Duration.ofSeconds(3)))
          .isFalse();
    }
  }
}
