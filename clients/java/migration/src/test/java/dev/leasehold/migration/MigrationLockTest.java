package dev.leasehold.migration;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.DeadlockException;
import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LeaseholdException;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import dev.leasehold.internal.TransactionHook;
import dev.leasehold.testkit.RedisServer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

class MigrationLockTest {
  private static final ExecutorService THREADS = Executors.newCachedThreadPool();

  private static RedisServer redis;
  private static RedissonClient redisson;
  private static Leasehold locks;

  private String name;
  private RLock oldLock;
  private RedissonMigrationLock both;

  @BeforeAll
  static void start() throws Exception {
    redis = RedisServer.start();

    Config config = new Config().setNettyThreads(2);
    config
        .useSingleServer()
        .setAddress(redis.url())
        .setConnectionMinimumIdleSize(2)
        .setTimeout(60_000);
    config.useSingleServer().setSubscriptionTimeout(60_000).setConnectTimeout(60_000);
    redisson = Redisson.create(config);
    locks = Leasehold.connect(redis.url());
    // A non-blocking acquire allows only 2 s for connecting.
    locks.acquire("connect").release();
  }

  @AfterAll
  static void stop() {
    try {
      THREADS.shutdownNow();
      locks.close();
      redisson.shutdown();
    } finally {
      redis.close();
    }
  }

  @BeforeEach
  void createLocks(TestInfo test) {
    name = test.getDisplayName();
    oldLock = redisson.getLock(name);
    both = new RedissonMigrationLock(oldLock, locks.getLock(name));
  }

  @Test
  void itExcludesRedissonAndLeaseholdUntilItsLastUnlock() throws Exception {
    both.lock();
    assertThat(both.tryLock()).isTrue();
    both.unlock();

    assertThat(both.isHeldByCurrentThread()).isTrue();
    assertThat(THREADS.submit(() -> oldLock.tryLock()).get()).isFalse();
    assertThat(locks.tryAcquire(name)).isEmpty();
    both.unlock();
    assertThat(both.isLocked()).isFalse();
  }

  @Test
  void aDeadlockReachesTheCallerAndReleasesTheOldLock() throws Exception {
    locks.withLock(
        name,
        LockOptions.defaults(),
        _ -> assertThatThrownBy(both::lock).isInstanceOf(DeadlockException.class));

    assertThat(oldLock.isLocked()).isFalse();
  }

  @Test
  void itWaitsForAHolderThatUsesOnlyRedisson() throws Exception {
    oldLock.lock();

    assertThat(THREADS.submit(() -> both.tryLock()).get()).isFalse();
    assertThat(THREADS.submit(() -> both.tryLock(100, 60_000, MILLISECONDS)).get()).isFalse();
    assertThat(locks.getLock(name).isLocked()).isFalse();
    Future<Boolean> waiter = THREADS.submit(() -> both.tryLock(1, HOURS));
    oldLock.unlock();
    assertThat(waiter.get()).isTrue();
  }

  @Test
  void itWaitsForAHolderThatUsesOnlyLeaseholdAndGivesUpRedissonsLockMeanwhile() throws Exception {
    Hold holder = locks.acquire(name);

    assertThat(both.tryLock()).isFalse();
    assertThat(both.tryLock(100, MILLISECONDS)).isFalse();
    assertThat(both.tryLock(100, 60_000, MILLISECONDS)).isFalse();
    assertThat(oldLock.isLocked()).isFalse();
    Future<?> waiter = THREADS.submit(() -> both.lock(1, HOURS));
    await(oldLock::isLocked);
    assertThat(waiter).isNotDone();
    holder.release();
    waiter.get();
  }

  @Test
  void aCounterStaysExactInBothStepsOfAMigration() throws Exception {
    for (Lock neighbour : List.of(oldLock, locks.getLock(name))) {
      AtomicInteger counter = new AtomicInteger();
      List<Callable<Void>> tasks = new ArrayList<>();
      for (Lock lock : List.of(both, neighbour, both, neighbour)) {
        tasks.add(() -> increment(counter, lock, 25));
      }

      for (Future<Void> task : THREADS.invokeAll(tasks)) {
        task.get();
      }

      assertThat(counter).hasValue(100);
    }
  }

  private static Void increment(AtomicInteger counter, Lock lock, int times) throws Exception {
    for (int i = 0; i < times; i++) {
      lock.lock();
      try {
        int read = counter.get();
        Thread.sleep(1);
        counter.set(read + 1);
      } finally {
        lock.unlock();
      }
    }
    return null;
  }

  @Test
  void theSecondLockGetsOnlyTheRestOfTheWait() throws Exception {
    AtomicLong offered = new AtomicLong();
    Lock slow =
        new ReentrantLock() {
          @Override
          public boolean tryLock(long wait, TimeUnit unit) throws InterruptedException {
            offered.set(unit.toNanos(wait));
            Thread.sleep(100);
            return tryLock();
          }
        };

    assertThat(new MigrationLock(slow, slow).tryLock(1000, MILLISECONDS)).isTrue();

    assertThat(NANOSECONDS.toMillis(offered.get())).isLessThanOrEqualTo(900);
  }

  @Test
  void redissonsLeaseOutlastsLeaseholdsEvenAfterTheLongestWait() throws Exception {
    assertThat(both.tryLock(10, 30, MINUTES)).isTrue();

    assertThat(locks.getLock(name).remainTimeToLive()).isLessThanOrEqualTo(MINUTES.toMillis(30));
    assertThat(oldLock.remainTimeToLive()).isBetween(MINUTES.toMillis(38), MINUTES.toMillis(41));
  }

  @Test
  void anInterruptedWaiterHoldsNeitherLock() throws Exception {
    locks.acquire(name);
    FutureTask<Boolean> wait = new FutureTask<>(() -> both.tryLock(1, HOURS));
    Thread waiter = new Thread(wait);
    waiter.start();
    await(() -> isInLeasehold(waiter));

    waiter.interrupt();

    assertThatThrownBy(wait::get).hasCauseInstanceOf(InterruptedException.class);
    assertThat(oldLock.isLocked()).isFalse();
  }

  private static boolean isInLeasehold(Thread thread) {
    return List.of(thread.getStackTrace()).toString().contains("dev.leasehold.Acquisition");
  }

  @Test
  void anInterruptedHolderReleasesBothAndKeepsItsFlag() {
    both.lock();
    Thread.currentThread().interrupt();

    both.unlock();

    assertThat(Thread.interrupted()).isTrue();
    assertThat(both.isLocked()).isFalse();
  }

  @Test
  void aLossIsReportedAndRedissonsLockIsStillReleased() {
    both.lock();
    locks.getLock(name).forceUnlock();

    assertThat(both.isHeldByCurrentThread()).isFalse();
    assertThatThrownBy(both::unlock).hasCauseInstanceOf(LockLostException.class);
    assertThat(oldLock.isLocked()).isFalse();
  }

  @Test
  void theGuardOfAnUnlockHoldsWhileRedisIsFrozen() throws Exception {
    both.lock();

    redis.signal("STOP");
    try {
      assertThat(both.isLocked() && both.isHeldByCurrentThread()).isTrue();
    } finally {
      redis.signal("CONT");
    }

    both.unlock();
    assertThat(both.isLocked()).isFalse();
  }

  @Test
  void theLossOfRedissonsLockIsNoticed() throws Exception {
    both.lock();

    oldLock.forceUnlock();

    await(() -> !both.isHeldByCurrentThread());
    assertThatThrownBy(both::unlock).isInstanceOf(IllegalMonitorStateException.class);
    assertThat(both.isLocked()).isFalse();
  }

  @Test
  void sharingRedissonsKeyIsAnErrorThatLeavesNothingLocked() {
    try (Leasehold sameKeys = Leasehold.connect(redis.url() + "?prefix=")) {
      Lock lock = new MigrationLock(oldLock, sameKeys.getLock(name));

      assertThatThrownBy(lock::tryLock).isInstanceOf(LeaseholdException.class);
      assertThat(oldLock.isLocked()).isFalse();
    }
  }

  /** Stands in for the starter, in a transaction that has written and never ends. */
  private static final class OpenTransaction implements TransactionHook, TransactionHook.Section {
    @Override
    public boolean isByHand() {
      return true;
    }

    @Override
    public Section begin(Hold hold, boolean isNew) {
      return this;
    }

    @Override
    public void end(Keeper keeper) {
      keeper.keep();
    }

    @Override
    public Duration waitLimit() {
      return Duration.ofMinutes(1);
    }

    @Override
    public boolean mayBlockOthers() {
      return true;
    }
  }

  @Test
  void aTransactionDoesNotKeepOnlyTheNewLock() {
    try (Leasehold ofSpring = Leasehold.connect(redis.url())) {
      ofSpring.addListener(new OpenTransaction());
      Lock lock = new MigrationLock(oldLock, ofSpring.getLock(name));

      lock.lock();
      lock.unlock();

      assertThat(both.isLocked()).isFalse();
    }
  }

  private static void await(Callable<Boolean> condition) throws Exception {
    while (!condition.call()) {
      Thread.sleep(10);
    }
  }
}
