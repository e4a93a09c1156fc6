package dev.leasehold.shedlock;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofDays;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofMinutes;
import static java.time.Duration.ofSeconds;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.InvalidRequestException;
import dev.leasehold.Leasehold;
import dev.leasehold.LockOptions;
import dev.leasehold.UnavailableException;
import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.LockingTaskExecutor.Task;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class LeaseholdLockProviderTest {
  private static final Duration LONG = ofHours(1);

  private Leasehold locks;
  private Leasehold otherHost;
  private LockProvider provider;

  @BeforeEach
  void connect(@TempDir Path directory) throws InterruptedException {
    locks = Leasehold.connect("sqlite:" + directory.resolve("locks.db"));
    otherHost = Leasehold.connect("sqlite:" + directory.resolve("locks.db"));
    provider = new LeaseholdLockProvider(locks);
    // A non-blocking acquire allows only 2 s for connecting.
    for (Leasehold client : List.of(locks, otherHost)) {
      client.acquire("connect", LockOptions.defaults().timeout(LONG)).release();
    }
  }

  @AfterEach
  void close() {
    locks.close();
    otherHost.close();
  }

  @Test
  void aLockExcludesOtherHostsAndItsOwnThreadUntilItIsUnlocked() {
    SimpleLock lock = lock(LONG, ZERO).orElseThrow();

    assertThat(lock(LONG, ZERO)).isEmpty();
    assertThat(otherHost.tryAcquire("job")).isEmpty();
    lock.unlock();
    assertThat(otherHost.tryAcquire("job")).isPresent();
  }

  @ParameterizedTest
  @ValueSource(ints = {0, 2, 50, 1200})
  void aLockExpiresAfterLockAtMostForAndALateUnlockIsHarmless(int millis) throws Exception {
    long start = System.nanoTime();
    SimpleLock lock = lock(ofMillis(millis), ZERO).orElseThrow();

    otherHost.acquire("job");
    assertThat(since(start)).isGreaterThanOrEqualTo(ofMillis(millis));
    lock.unlock();
    assertThat(lock(LONG, ZERO)).isEmpty();
  }

  @Test
  void anUnlockedLockStaysUnavailableForLockAtLeastFor() throws Exception {
    long start = System.nanoTime();
    lock(LONG, ofMillis(700)).orElseThrow().unlock();

    otherHost.acquire("job");
    assertThat(since(start)).isGreaterThanOrEqualTo(ofMillis(690));
  }

  @Test
  void lockAtLeastForOutlivesTheClient() {
    lock(LONG, ofMinutes(30)).orElseThrow().unlock();
    locks.close();

    assertThat(otherHost.tryAcquire("job")).isEmpty();
    assertThat(otherHost.inspect("job").holders().get(0).leaseLeft()).isGreaterThan(ofMinutes(25));
  }

  @Test
  void theTtlFollowsLockAtMostForSoThatAnOutageDoesNotFreeTheLock() {
    lock(ofMinutes(30), ZERO).orElseThrow();

    assertThat(otherHost.inspect("job").holders().get(0).leaseLeft()).isGreaterThan(ofMinutes(25));
  }

  @Test
  void lockAtMostForMayExceedTheLimitOfRedlock() throws Exception {
    try (RedisServer first = RedisServer.start();
        RedisServer second = RedisServer.start();
        RedisServer third = RedisServer.start();
        Leasehold redlock =
            Leasehold.connect(
                "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d"
                    .formatted(first.port(), second.port(), third.port()))) {
      redlock.acquire("connect", LockOptions.defaults().timeout(LONG)).release();

      SimpleLock lock = new LeaseholdLockProvider(redlock).lock(job(LONG, ZERO)).orElseThrow();

      assertThat(redlock.inspect("job").holders().get(0).leaseLeft()).isGreaterThan(ofMinutes(3));
      lock.unlock();
    }
  }

  @Test
  void extendReplacesLockAtMostFor() throws Exception {
    SimpleLock lock = lock(LONG, ZERO).orElseThrow();
    long start = System.nanoTime();

    lock.extend(ofMillis(700), ZERO);

    otherHost.acquire("job");
    assertThat(since(start)).isGreaterThanOrEqualTo(ofMillis(700));
  }

  @Test
  void aJobThatExtendsItsLockKeepsItPastTheFirstLimit() throws Throwable {
    Task job =
        () -> {
          LockExtender.extendActiveLock(LONG, ZERO);
          assertThat(otherHost.tryAcquire("job", LockOptions.defaults().timeout(ofSeconds(6))))
              .isEmpty();
          otherHost.acquire("ran");
        };

    new DefaultLockingTaskExecutor(provider).executeWithLock(job, job(ofSeconds(5), ZERO));

    assertThat(otherHost.getLock("ran").isLocked()).isTrue();
    assertThat(otherHost.tryAcquire("job")).isPresent();
  }

  @Test
  void extendReplacesLockAtLeastForInBothDirections() {
    lock(LONG, LONG).orElseThrow().extend(LONG, ZERO).orElseThrow().unlock();
    lock(LONG, ZERO).orElseThrow().extend(LONG, LONG).orElseThrow().unlock();

    assertThat(lock(LONG, ZERO)).isEmpty();
  }

  @Test
  void aLostLockCannotBeExtended() {
    SimpleLock lock = lock(LONG, ZERO).orElseThrow();
    locks.getLock("job").forceUnlock();

    assertThat(lock.extend(LONG, ZERO)).isEmpty();
  }

  @Test
  void theCustomizerCanInterruptAJobThatOutlivesItsLock() {
    LockProvider interrupting = new LeaseholdLockProvider(locks, LockOptions::interruptOnLoss);
    Task job = () -> Thread.sleep(LONG.toMillis());

    assertThatThrownBy(() ->
            new DefaultLockingTaskExecutor(interrupting)
                .executeWithLock(job, job(ofSeconds(3), ZERO)))
        .isInstanceOf(InterruptedException.class);
  }

  @Test
  void aStoreThatIsDownIsAnErrorAndNotABusyLock() throws Exception {
    try (Leasehold down = Leasehold.connect("redis://127.0.0.1:" + Ports.freePort())) {
      assertThatThrownBy(() -> new LeaseholdLockProvider(down).lock(job(LONG, ZERO)))
          .isInstanceOf(LockException.class)
          .hasCauseInstanceOf(UnavailableException.class);
    }
  }

  @Test
  void onlyLockAtLeastForIsLimitedToADay() {
    assertThatThrownBy(() -> lock(ofDays(30), ofDays(2)))
        .isInstanceOf(LockException.class)
        .hasCauseInstanceOf(InvalidRequestException.class);
    assertThat(lock(ofDays(30), ofDays(1))).isPresent();
  }

  private Optional<SimpleLock> lock(Duration atMost, Duration atLeast) {
    return provider.lock(job(atMost, atLeast));
  }

  private static LockConfiguration job(Duration atMost, Duration atLeast) {
    return new LockConfiguration(Instant.now(), "job", atMost, atLeast);
  }

  private static Duration since(long start) {
    return Duration.ofNanos(System.nanoTime() - start);
  }
}
