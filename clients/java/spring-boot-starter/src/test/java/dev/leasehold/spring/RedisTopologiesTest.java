package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockOptions;
import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** {@code spring.data.redis.*} against a real Sentinel, Cluster and TLS server. */
@Tag("long")
class RedisTopologiesTest {
  private static final LockOptions LONG_WAIT =
      LockOptions.defaults().timeout(Duration.ofMinutes(1));

  @TempDir Path directory;

  private final List<RedisServer> servers = new ArrayList<>();

  @AfterEach
  void stopServers() {
    servers.forEach(RedisServer::close);
  }

  @Test
  void sentinelLeadsToThePrimarysDatabase() throws Exception {
    int primary = start("--requirepass data@pw");
    int sentinel =
        startSentinel(
            "requirepass sentinel&pw",
            "sentinel monitor shop 127.0.0.1 " + primary + " 1",
            "sentinel auth-pass shop data@pw");

    assertSharesLocksWith(
        "redis://:data%40pw@127.0.0.1:" + primary + "/3",
        "spring.data.redis.sentinel.master=shop",
        "spring.data.redis.sentinel.nodes=127.0.0.1:" + sentinel,
        "spring.data.redis.sentinel.password=sentinel&pw",
        "spring.data.redis.password=data@pw",
        "spring.data.redis.database=3");
  }

  @Test
  void aClusterIsFoundFromSomeOfItsNodes() throws Exception {
    List<String> nodes = new ArrayList<>();
    for (int i = 0; i < 3; i++) {
      String options = "--cluster-enabled yes --cluster-port %s --cluster-config-file nodes-%s";
      int port = start(options.formatted(Ports.freePort(), i) + " --requirepass pw");
      nodes.add("127.0.0.1:" + port);
    }
    run("redis-cli -a pw --cluster create " + String.join(" ", nodes) + " --cluster-yes");

    assertSharesLocksWith(
        "redis+cluster://:pw@" + nodes.get(2),
        "spring.data.redis.cluster.nodes=" + nodes.get(0) + ", " + nodes.get(1),
        "spring.data.redis.password=pw");
  }

  @Test
  void aPemBundleProvidesTheAuthorityAndTheClientCertificate() throws Exception {
    String newCertificate = "openssl req -x509 -nodes -newkey rsa:2048 -days 1 ";
    run(newCertificate + "-subj /CN=ca -keyout ca.key -out ca.pem");
    run(
        newCertificate
            + "-subj /CN=redis -keyout redis.key -out redis.pem -CA ca.pem -CAkey ca.key"
            + " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE");
    int port = Ports.freePort();
    start(
        "--tls-port "
            + port
            + " --tls-cert-file redis.pem --tls-key-file redis.key --tls-ca-cert-file ca.pem");
    String bundle = "spring.ssl.bundle.pem.myRedis.";

    assertSharesLocksWith(
        "rediss://127.0.0.1:%s?ca=%2$s/ca.pem&cert=%2$s/redis.pem&key=%2$s/redis.key"
            .formatted(port, directory),
        "spring.data.redis.host=127.0.0.1",
        "spring.data.redis.port=" + port,
        "spring.data.redis.ssl.bundle=myRedis",
        bundle + "truststore.certificate=file:" + directory.resolve("ca.pem"),
        bundle + "keystore.certificate=" + directory.resolve("redis.pem"),
        bundle + "keystore.private-key=file:" + directory.resolve("redis.key"));
  }

  private static void assertSharesLocksWith(String url, String... properties) throws Exception {
    String[] all =
        Stream.concat(Stream.of("leasehold.url="), Stream.of(properties)).toArray(String[]::new);
    try (var app = Apps.minimal(StartUpTest.Valid.class, all);
        Leasehold other = Leasehold.connect(url)) {
      // Several names, so that they are spread over the nodes of a cluster.
      for (String name : List.of("a", "b", "c", "d", "e", "f")) {
        Hold hold = app.getBean(Leasehold.class).acquire(name, LONG_WAIT);

        assertThat(other.tryAcquire(name)).isEmpty();
        hold.release();
        assertThat(other.acquire(name, LONG_WAIT).token()).isGreaterThan(hold.token());
      }
    }
  }

  /** Starts a server in the test's directory, and returns its port. */
  private int start(String options) throws Exception {
    return keep(RedisServer.start((options + " --dir " + directory).split(" ")));
  }

  private int startSentinel(String... settings) throws Exception {
    Path file = Files.write(directory.resolve("sentinel.conf"), List.of(settings));
    return keep(RedisServer.startSentinel(file));
  }

  private int keep(RedisServer server) {
    servers.add(server);
    return server.port();
  }

  private void run(String command) throws Exception {
    Projects.run(directory, command.split(" "));
  }
}
