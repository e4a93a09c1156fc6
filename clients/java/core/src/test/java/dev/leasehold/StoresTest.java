package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.testkit.RedisServer;
import java.net.InetAddress;
import java.net.Socket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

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
  void aMissingUrlIsAnError() {
    assertThatThrownBy(() -> closing(Leasehold.connect()).getLock(name).tryLock())
        .hasMessageContainingAll("LEASEHOLD_URL", "sqlite:", "memory:");
  }

  @Test
  void redlockWorksWithoutOneOfThreeServers() throws Exception {
    List<RedisServer> servers =
        List.of(
            closing(RedisServer.start()),
            closing(RedisServer.start()),
            closing(RedisServer.start()));
    String url =
        "redlock://"
            + String.join(",", servers.stream().map(node -> "127.0.0.1:" + node.port()).toList());
    LeaseLock lock = client(url).getLock(name);
    lock.lock();
    lock.unlock();

    servers.get(0).signal("STOP");

    assertThat(lock.tryLock(LIMIT, SECONDS)).isTrue();
    assertThat(onOtherThread(() -> lock.tryLock())).isFalse();
    lock.unlock();
  }

  @Test
  void aLongLeaseIsTheTtl() throws Exception {
    Leasehold locks = client();
    LeaseLock member = locks.getLock(name + "multi");
    locks.getLock(name).lock(Duration.ofMinutes(10));
    locks.getMultiLock(member).lock(Duration.ofMinutes(10));
    Hold hold = locks.acquire(name + "hold", DEFAULTS.lease(Duration.ofMinutes(10)));
    Hold chosen =
        locks.acquire(name + "ttl", DEFAULTS.lease(Duration.ofHours(1)).ttl(Duration.ofMinutes(1)));

    assertThat(List.of(holdOf(locks.getLock(name)), holdOf(member), hold))
        .map(Hold::remaining)
        .allSatisfy(
            left -> assertThat(left).isBetween(Duration.ofMinutes(8), Duration.ofMinutes(10)));
    assertThat(chosen.remaining()).isLessThan(Duration.ofMinutes(1));
  }

  @Test
  void theTtlOfALongerLeaseIsOneDay() throws Exception {
    Hold hold = client().acquire(name, DEFAULTS.lease(Duration.ofDays(30)));

    assertThat(hold.remaining()).isBetween(Duration.ofHours(23), Duration.ofHours(24));
  }

  @Test
  void aLongLeaseWorksWithAFallback() throws Exception {
    String url = closing(RedisServer.start()).url();
    Leasehold locks =
        closing(Leasehold.builder().url(url).fallback("local-unsafe").program(PROGRAM).build());

    Hold hold = locks.acquire(name, DEFAULTS.lease(Duration.ofHours(1)));

    hold.release();
  }

  @ParameterizedTest
  @CsvSource({"'', 120, 180", "?max_ttl=90500ms, 0, 90"})
  void theTtlOfALongLeaseFitsTheLimitOfRedlock(String query, int delay, int ttl) throws Exception {
    List<RedisServer> servers =
        List.of(
            closing(RedisServer.start()),
            closing(RedisServer.start()),
            closing(RedisServer.start()));
    String hosts =
        String.join(",", servers.stream().map(node -> "127.0.0.1:" + node.port()).toList());
    LeaseLock lock =
        client("redlock://" + hosts + query)
            .getLock(name, DEFAULTS.lockDelay(Duration.ofSeconds(delay)));

    assertThat(lock.tryLock(Duration.ofSeconds(LIMIT), Duration.ofMinutes(10))).isTrue();

    assertThat(holdOf(lock).remaining().toSeconds()).isBetween(ttl - 50L, (long) ttl);
  }

  private static Hold holdOf(LeaseLock lock) {
    return lock.currentHold().orElseThrow();
  }

  @Test
  void theGuardAroundUnlockNeedsNoStore() throws Exception {
    RedisServer redis = closing(RedisServer.start());
    Leasehold locks = client(redis.url());
    LockOptions options = DEFAULTS.ttl(Duration.ofHours(1));
    List<LeaseLock> kinds =
        List.of(
            locks.getLock("mutex", options),
            locks.getReadWriteLock("read", options).readLock(),
            locks.getReadWriteLock("write", options).writeLock(),
            locks.getMultiLock(locks.getLock("a", options), locks.getLock("b", options)));
    kinds.forEach(LeaseLock::lock);
    locks.acquireAll(List.of("c", "d"), options);

    redis.signal("STOP");

    assertThat(kinds).allMatch(lock -> lock.isLocked() && lock.isHeldByCurrentThread());
    assertThat(onOtherThread(() -> kinds.stream().allMatch(LeaseLock::isLocked))).isTrue();
    assertThat(locks.getLock("d").isLocked()).isTrue();
    redis.signal("CONT");
  }

  @Test
  void aMultiLockThatIsNotHeldRenewsNoneOfItsLocks() {
    Leasehold locks = client("memory:test-" + name);
    LeaseLock both = locks.getMultiLock(locks.getLock("a"), locks.getLock("b"));
    both.lock();
    Hold other = holdOf(locks.getLock("b"));
    locks.getLock("a").forceUnlock();

    assertThat(both.isLocked() && both.isHeldByCurrentThread()).isFalse();

    assertThatThrownBy(other::check).hasMessageContaining("its multi-lock has lost \"a\"");
  }

  @Test
  void forceUnlockEndsTheClientsOwnSetAtOnce() throws Exception {
    Leasehold locks = client();
    Hold set = locks.acquireAll(List.of(name + "-a", name + "-b"), DEFAULTS);

    locks.getLock(name + "-b").forceUnlock();

    assertThat(set.isHeld()).isFalse();
  }

  @Test
  void theFallbackServesWhileRedisIsDown() throws Exception {
    RedisServer redis = closing(RedisServer.start());
    Leasehold locks =
        closing(
            Leasehold.builder().url(redis.url()).fallback("local-unsafe").program(PROGRAM).build());
    LeaseLock lock = locks.getLock(name, DEFAULTS.ttl(Duration.ofSeconds(5)));
    lock.lock();

    lock.unlock();

    redis.signal("STOP");

    assertThat(lock.tryLock(2 * LIMIT, SECONDS)).isTrue();
    lock.unlock();
  }

  @Test
  void aTimeoutShorterThanTheRoundTripIsNoOutage() throws Exception {
    RedisServer redis = closing(RedisServer.start());
    Leasehold locks = client(redis.url());
    locks.acquire(name + "held");

    for (String suffix : List.of("free", "held")) {
      try (Socket server = new Socket(InetAddress.getLoopbackAddress(), redis.port())) {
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
    RedisServer redis = closing(RedisServer.start());
    redis.signal("STOP");
    Leasehold locks = client(redis.url());
    LeaseLock lock = locks.getLock(name);
    Future<Boolean> longWait = spawn(() -> locks.getLock(name + "b").tryLock(5 * LIMIT, SECONDS));

    assertThatThrownBy(() -> locks.ping(Duration.ofMillis(200)))
        .isInstanceOf(UnavailableException.class);
    assertThatThrownBy(() -> lock.tryLock(1, SECONDS)).isInstanceOf(UnavailableException.class);
    assertThatThrownBy(lock::lock).isInstanceOf(UnavailableException.class);
    redis.signal("CONT");

    assertThat(result(longWait)).isTrue();
    locks.ping(Duration.ofSeconds(LIMIT));
  }
}
