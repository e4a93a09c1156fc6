package compatibility;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofMinutes;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.ClaimInfo;
import dev.leasehold.Hold;
import dev.leasehold.HoldFunction;
import dev.leasehold.LeaseLock;
import dev.leasehold.LeaseSemaphore;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockInfo;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import dev.leasehold.LossReason;
import java.io.IOException;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** Locks and holds. */
class LocksTest extends Fixture {
  @Test
  void aLockIsReentrantAndBelongsToItsThread() throws Exception {
    LeaseLock lock = locks.getLock("a");
    lock.lock();
    lock.lock(1, HOURS);
    lock.lockInterruptibly();
    lock.lockInterruptibly(1, HOURS);
    assertThat(lock.tryLock() && lock.tryLock(1, MINUTES) && lock.tryLock(1, 1, HOURS)).isTrue();

    assertThat(lock.getName()).isEqualTo("a");
    assertThat(locks.getFairLock("a").getHoldCount()).isEqualTo(7);
    assertThat(lock.isLocked() && lock.isHeldByCurrentThread()).isTrue();
    assertThat(lock.isHeldByThread(Thread.currentThread().getId())).isTrue();
    assertThat(lock.getToken()).isEqualTo(lock.currentHold().orElseThrow().token());
    assertThat(lock.remainTimeToLive()).isBetween(1L, 30_000L);
    assertThat(CompletableFuture.supplyAsync(lock::tryLock).get()).isFalse();
    assertThatThrownBy(lock::newCondition).isInstanceOf(UnsupportedOperationException.class);
    for (int i = 0; i < 7; i++) {
      lock.unlock();
    }
    assertThat(lock.remainTimeToLive()).isEqualTo(-2);
    assertThatThrownBy(lock::unlock).isInstanceOf(IllegalMonitorStateException.class);
  }

  @Test
  void lockWithinThrowsIfTheLockIsBusy() throws Exception {
    locks.acquire("busy");
    locks.getLock("free").lockWithin(ofMinutes(1));

    assertThat(locks.getLock("free").getHoldCount()).isOne();
    assertThatThrownBy(() -> locks.getLock("busy").lockWithin(ZERO))
        .isInstanceOf(LockBusyException.class);
  }

  @Test
  void theReleaseOfAnInnerHoldLeavesTheLockHeld() throws Exception {
    LeaseLock lock = locks.getLock("a");
    lock.lock();
    Hold outer = lock.currentHold().orElseThrow();
    lock.lock();
    Hold inner = lock.currentHold().orElseThrow();

    inner.release();
    inner.releaseAsync().get();

    assertThat(inner).isEqualTo(outer).hasSameHashCodeAs(outer);
    assertThat(lock.getHoldCount()).isEqualTo(2);
    lock.unlock();
    assertThat(locks.tryAcquire("a")).isEmpty();
    lock.unlock();
    assertThat(locks.tryAcquire("a")).isPresent();
  }

  @Test
  void aHoldIsCheckedExtendedAndReleased() throws Exception {
    LockOptions options =
        DEFAULTS.ttl(ofHours(1)).minHold(ofHours(1)).lockDelay(ZERO).replicas(0).label("report");
    Hold hold = locks.acquire("a", options);
    hold.check();
    hold.extend(ofMinutes(10));
    assertThat(hold.name()).isEqualTo("a");
    assertThat(hold.remaining()).isBetween(ofMinutes(5), ofMinutes(10));
    assertThatThrownBy(() -> locks.acquire("a", DEFAULTS.timeout(ZERO)))
        .isInstanceOf(LockBusyException.class);
    assertThat(locks.tryAcquireAsync("a", DEFAULTS).get()).isEmpty();
    CompletableFuture<Hold> next = locks.acquireAsync("a");
    while (locks.inspect("a").waiters().isEmpty()) {
      MILLISECONDS.sleep(10);
    }
    LockInfo info = locks.inspect("a");
    ClaimInfo claim = info.holders().get(0);
    assertThat(List.of(info.permits(), claim.permits())).containsExactly(0, 1);
    assertThat(List.of(claim.state(), claim.label())).containsExactly("live", "report");
    assertThat(claim.token()).isEqualTo(hold.token());
    assertThat(claim.pid()).isEqualTo(ProcessHandle.current().pid());
    assertThat(List.of(claim.since(), claim.leaseLeft(), claim.host(), claim.program())).hasSize(4);

    hold.setMinHold(ZERO);
    hold.releaseAsync().get();

    assertThat(hold.isHeld()).isFalse();
    next.get().close();
    locks.acquireAsync("a", DEFAULTS.lease(ofHours(1))).get().letExpire();
    assertThat(locks.tryAcquire("a")).isEmpty();
  }

  @Test
  void workRunsUnderALock() throws Exception {
    HoldFunction<String, IOException> nameOf = Hold::name;

    assertThat(locks.withLock("a", DEFAULTS, () -> locks.tryAcquire("a"))).isEmpty();
    assertThat(locks.withLock("a", DEFAULTS, nameOf)).isEqualTo("a");

    CompletableFuture<String> one =
        locks.withLockAsync("a", DEFAULTS, hold -> completedFuture(hold.name()));
    assertThat(one.get()).isEqualTo("a");

    CompletableFuture<Integer> both =
        locks.withLocksAsync(
            List.of("a", "b"), DEFAULTS, hold -> completedFuture(hold.tokens().size()));
    assertThat(both.get()).isEqualTo(2);
    assertThat(locks.tryAcquire("a")).isPresent();
  }

  @Test
  void methodsTakeDurations() throws Exception {
    LeaseLock lock = locks.getLock("a");
    lock.lock(ofHours(1));
    lock.lockInterruptibly(ofHours(1));
    assertThat(lock.tryLock(ofMinutes(1))).isTrue();
    assertThat(lock.tryLock(ofMinutes(1), ofHours(1))).isTrue();
    assertThat(lock.getHoldCount()).isEqualTo(4);

    LeaseSemaphore semaphore = locks.getSemaphore("pool", 3);
    assertThat(semaphore.tryAcquire(ofMinutes(1))).isTrue();
    assertThat(semaphore.tryAcquire(2, ofMinutes(1))).isTrue();
    assertThat(semaphore.availablePermits()).isZero();
  }

  @Test
  void aLossInterruptsAndNotifiesTheHolder() throws Exception {
    CompletableFuture<LockLostException> loss = new CompletableFuture<>();
    LockOptions options = DEFAULTS.lease(ofMillis(3000)).onLost(loss::complete).interruptOnLoss();
    LeaseLock lock = locks.getLock("a", options);
    lock.lock();

    assertThatThrownBy(() -> HOURS.sleep(1)).isInstanceOf(InterruptedException.class);

    assertThat(loss.get().name()).isEqualTo("a");
    assertThat(loss.get().reason()).isEqualTo(LossReason.LEASE_ENDED);
    assertThat(loss.get().time()).isBeforeOrEqualTo(Instant.now());
    assertThatThrownBy(lock::unlock)
        .isInstanceOf(IllegalMonitorStateException.class)
        .hasCauseInstanceOf(LockLostException.class);
  }
}
