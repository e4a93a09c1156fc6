package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.net.InetAddress;
import java.net.Socket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

@Order(3)
class StoresTest extends Fixture {
  @TempDir Path directory;

  @Test
  void sqliteExcludesAnotherClient() throws Exception {
    String url = "sqlite:" + Path.of("").toAbsolutePath().relativize(directory.resolve("locks.db"));

    client(url).getLock(name).lock();

    assertThat(client(url).getLock(name).tryLock()).isFalse();
    assertThat(directory.resolve("locks.db")).exists();
  }

  @Test
  void redlockWorksWithoutOneOfThreeServers() throws Exception {
    List<Redis> servers =
        List.of(closing(Redis.start()), closing(Redis.start()), closing(Redis.start()));
    String url =
        "redlock://"
            + String.join(",", servers.stream().map(it -> "127.0.0.1:" + it.port).toList());
    LeaseLock lock = client(url).getLock(name);
    lock.lock();
    lock.unlock();

    servers.get(0).process.signal("STOP");

    assertThat(lock.tryLock(LIMIT, SECONDS)).isTrue();
    assertThat(onOtherThread(() -> lock.tryLock())).isFalse();
    lock.unlock();
  }

  @Test
  void theFallbackServesWhileRedisIsDown() throws Exception {
    Redis redis = closing(Redis.start());
    Leasehold locks =
        closing(
            Leasehold.builder().url(redis.url()).fallback("local-unsafe").program(PROGRAM).build());
    LeaseLock lock = locks.getLock(name, DEFAULTS.ttl(Duration.ofSeconds(5)));
    lock.lock();

    lock.unlock();

    redis.process.signal("STOP");

    assertThat(lock.tryLock(2 * LIMIT, SECONDS)).isTrue();
    lock.unlock();
  }

  @Test
  void aTimeoutShorterThanTheRoundTripIsNoOutage() throws Exception {
    Redis redis = closing(Redis.start());
    Leasehold locks = client(redis.url());
    locks.acquire(name + "held");

    for (String suffix : List.of("free", "held")) {
      try (Socket server = new Socket(InetAddress.getLoopbackAddress(), redis.port)) {
        server.getOutputStream().write("CLIENT PAUSE 200\r\n".getBytes(UTF_8));
        assertThat(server.getInputStream().read()).isEqualTo('+');
      }
      assertThat(locks.getLock(name + suffix).tryLock(1, MILLISECONDS))
          .isEqualTo(suffix.equals("free"));
    }
  }

  @Test
  void aWrongUrlIsReportedWithoutItsPassword() {
    assertThatThrownBy(client("rediz://:secret@127.0.0.1").getLock(name)::lock)
        .isInstanceOf(InvalidRequestException.class)
        .hasMessageContaining("rediz")
        .hasMessageNotContaining("secret");
  }

  @Test
  void aClientStartsWhileTheStoreIsDownAndLocksOnceItRecovers() throws Exception {
    Redis redis = closing(Redis.start());
    redis.process.signal("STOP");
    Leasehold locks = client(redis.url());
    LeaseLock lock = locks.getLock(name);
    Future<Boolean> patient = spawn(() -> locks.getLock(name + "b").tryLock(5 * LIMIT, SECONDS));

    assertThatThrownBy(() -> locks.ping(Duration.ofMillis(200)))
        .isInstanceOf(UnavailableException.class);
    assertThatThrownBy(() -> lock.tryLock(1, SECONDS)).isInstanceOf(UnavailableException.class);
    assertThatThrownBy(lock::lock).isInstanceOf(UnavailableException.class);
    redis.process.signal("CONT");

    assertThat(result(patient)).isTrue();
    locks.ping(Duration.ofSeconds(LIMIT));
  }
}
