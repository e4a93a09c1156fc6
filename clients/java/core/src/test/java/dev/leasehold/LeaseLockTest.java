package dev.leasehold;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class LeaseLockTest extends Fixture {
  @Test
  void aThreadReentersThroughAnyObjectAndExcludesOthersUntilItsLastUnlock() throws Exception {
    Leasehold locks = client();
    LeaseLock lock = locks.getLock(name);
    LeaseLock remote = client().getLock(name);

    lock.lock();
    long token = lock.getToken();
    assertThat(locks.getFairLock(name).tryLock()).isTrue();
    assertThat(lock.getHoldCount()).isEqualTo(2);
    lock.unlock();

    assertThat(lock.isHeldByThread(Thread.currentThread().threadId())).isTrue();
    assertThat(onOtherThread(() -> lock.isHeldByCurrentThread() || lock.tryLock())).isFalse();
    assertThat(remote.isLocked()).isTrue();
    assertThat(remote.remainTimeToLive()).isBetween(1L, 30_000L);
    assertThat(remote.tryLock(100, MILLISECONDS)).isFalse();
    lock.unlock();
    until(() -> !remote.isLocked());
    assertThat(remote.remainTimeToLive()).isEqualTo(-2);
    remote.lock();
    assertThat(remote.getToken()).isGreaterThan(token);
  }

  @Test
  void anInnerHoldCannotReleaseTheOuterOne() throws Exception {
    LeaseLock lock = client().getLock(name);
    LeaseLock remote = client().getLock(name);
    lock.lock(1, HOURS);
    Hold outer = lock.currentHold().orElseThrow();
    lock.lock(1, HOURS);
    Hold inner = lock.currentHold().orElseThrow();

    inner.release();
    result(inner.releaseAsync());
    lock.unlock();
    inner.close();

    assertThat(remote.tryLock()).isFalse();
    inner.check();
    assertThat(inner.fences()).isEqualTo(outer.fences());
    assertThat(inner).isEqualTo(outer).hasSameHashCodeAs(outer);
    assertThat(outer).isEqualTo(inner);
    lock.unlock();
    inner.release();
    until(() -> !remote.isLocked());
  }

  @Test
  void anInnerLetExpireKeepsTheHoldAndThenTheLock() throws Exception {
    LeaseLock lock = client().getLock(name);
    lock.lock(1, HOURS);
    lock.lock(1, HOURS);

    lock.currentHold().orElseThrow().letExpire();
    lock.unlock();
    lock.currentHold().orElseThrow().check();
    lock.unlock();

    assertBlockedForAnHour();
  }

  @Test
  void anInnerLetExpireOutlivesItsClient() throws Exception {
    Leasehold locks = client();
    LeaseLock lock = locks.getLock(name);
    lock.lock(1, HOURS);
    lock.lock(1, HOURS);

    lock.currentHold().orElseThrow().letExpire();
    locks.close();

    assertBlockedForAnHour();
  }

  @Test
  void anInnerLetExpireKeepsALongerMinHold() throws Exception {
    LeaseLock lock = client().getLock(name, DEFAULTS.minHold(Duration.ofHours(1)));
    lock.lock(Duration.ofMinutes(10));
    lock.lock(Duration.ofMinutes(10));

    lock.currentHold().orElseThrow().letExpire();
    lock.unlock();
    lock.unlock();

    assertBlockedForAnHour();
  }

  private void assertBlockedForAnHour() throws Exception {
    Leasehold remote = client();

    assertThat(remote.tryAcquire(name)).isEmpty();
    assertThat(remote.inspect(name).holders().get(0).leaseLeft())
        .isBetween(Duration.ofMinutes(50), Duration.ofMinutes(61));
  }

  @Test
  void theOutermostHoldFreesTheLockFromAnyThread() throws Exception {
    LeaseReadWriteLock lock = client().getReadWriteLock(name);
    lock.writeLock().lock();
    lock.readLock().lock();
    Hold reader = lock.readLock().currentHold().orElseThrow();
    reader.release();
    assertThat(lock.writeLock().isHeldByCurrentThread()).isTrue();
    lock.writeLock().unlock();

    result(onOtherThread(reader::releaseAsync));

    assertThat(client().getReadWriteLock(name).writeLock().tryLock()).isTrue();
  }

  @Test
  void theReleaseOfAnInnerHoldReportsALoss() throws Exception {
    LeaseLock lock = client().getLock(name);
    lock.lock();
    lock.lock();
    Hold inner = lock.currentHold().orElseThrow();

    client().getLock(name).forceUnlock();
    result(lossOf(inner));

    assertThatThrownBy(inner::release).isInstanceOf(LockLostException.class);
  }

  @Test
  void aFairLockServesTwoClientsInArrivalOrder() throws Exception {
    List<Leasehold> clients = List.of(client(), client());
    LeaseLock first = clients.get(1).getFairLock(name);
    List<Integer> served = new CopyOnWriteArrayList<>();
    List<Future<?>> waiters = new ArrayList<>();
    first.lock();

    for (int i = 0; i < 6; i++) {
      int arrival = i;
      LeaseLock lock = clients.get(i % 2).getFairLock(name);
      waiters.add(
          spawn(() -> {
            lock.lock();
            served.add(arrival);
            lock.unlock();
            return null;
          }));
      untilWaiters(clients.get(0), i + 1);
    }
    first.unlock();
    for (Future<?> waiter : waiters) {
      result(waiter);
    }

    assertThat(served).containsExactly(0, 1, 2, 3, 4, 5);
  }

  @Test
  void aFairLockIsReenteredThroughGetLock() throws Exception {
    Leasehold locks = client();

    locks.getFairLock(name).lock();

    assertThat(locks.getLock(name).tryLock()).isTrue();
    assertThat(locks.getFairLock(name).getHoldCount()).isEqualTo(2);
    assertThat(onOtherThread(() -> locks.getLock(name).tryLock())).isFalse();
  }

  @Test
  void eachWrongUnlockHasItsOwnMessage() throws Exception {
    LeaseLock lock = client().getLock(name);

    lock.lock();
    assertThat(onOtherThread(() -> catchThrowable(lock::unlock)))
        .isInstanceOf(IllegalMonitorStateException.class)
        .hasMessageContaining("held by the thread \"" + Thread.currentThread().getName());

    lock.unlock();
    assertThatThrownBy(lock::unlock)
        .isInstanceOf(IllegalMonitorStateException.class)
        .hasMessageContaining("unlocked it already");

    lock.lock(1, SECONDS);
    until(() -> !lock.isHeldByCurrentThread());
    assertThatThrownBy(lock::unlock)
        .isInstanceOf(IllegalMonitorStateException.class)
        .hasMessageContainingAll("was lost at", "its lease is over")
        .hasCauseInstanceOf(LockLostException.class);
  }

  @Test
  void lockingAgainAfterALossDoesNotHideIt() throws Exception {
    LeaseLock lock = client().getLock(name);
    lock.lock();
    long token = lock.getToken();
    assertThat(lock.forceUnlock()).isTrue();
    assertThat(lock.isHeldByCurrentThread()).isFalse();

    lock.lock();
    assertThat(lock.getToken()).isGreaterThan(token);
    lock.unlock();

    assertThatThrownBy(lock::unlock).hasCauseInstanceOf(LockLostException.class);
    assertThat(lock.forceUnlock()).isFalse();
  }

  @Test
  void aRevokedHolderKeepsOthersOutUntilItUnlocks() throws Exception {
    LeaseLock lock = client().getLock(name);
    LeaseLock remote = client().getLock(name);
    lock.lock();

    assertThat(remote.forceUnlock()).isTrue();

    assertThat(result(lossOf(lock.currentHold().orElseThrow())).reason())
        .isEqualTo(LossReason.REVOKED);
    assertThat(remote.isLocked()).isFalse();
    assertThat(remote.tryLock(300, MILLISECONDS)).isFalse();
    assertThatThrownBy(lock::unlock).hasCauseInstanceOf(LockLostException.class);
    assertThat(remote.tryLock(LIMIT, SECONDS)).isTrue();
  }

  @Test
  void reenteringLengthensALeaseAndNeverShortensIt() throws Exception {
    LeaseLock lock = client().getLock(name, DEFAULTS.ttl(Duration.ofSeconds(30)));
    lock.lock(SHORT_LEASE.toSeconds(), SECONDS);

    lock.lock(1, HOURS);
    lock.lock(1, MILLISECONDS);
    Thread.sleep(SHORT_LEASE.toMillis() + 500);

    assertThat(lock.getHoldCount()).isEqualTo(3);
    assertThat(lock.remainTimeToLive()).isBetween(3_000_000L, 3_600_000L);
    lock.lock();
    assertThat(lock.remainTimeToLive()).isBetween(1L, 30_000L);
  }

  @Test
  void aLeaseRunsAgainAfterANestedEntryWithoutOne() throws Exception {
    Leasehold locks = client();
    LockOptions options = DEFAULTS.ttl(Duration.ofMinutes(5));
    LeaseLock mutex = locks.getLock(name, options);
    LeaseReadWriteLock sides = locks.getReadWriteLock(name + "rw", options);
    List<List<LeaseLock>> pairs =
        List.of(
            List.of(mutex, mutex),
            List.of(mutex, locks.getMultiLock(mutex)),
            List.of(locks.getMultiLock(mutex), mutex),
            List.of(sides.readLock(), sides.readLock()),
            List.of(sides.writeLock(), sides.writeLock()),
            List.of(sides.writeLock(), sides.readLock()));

    for (List<LeaseLock> pair : pairs) {
      LeaseLock outer = pair.get(0);
      LeaseLock inner = pair.get(1);
      outer.lock(1, HOURS);
      inner.lock();
      inner.lock();
      inner.unlock();
      assertRenewed(outer);
      inner.unlock();
      assertLeaseOfAnHour(outer);
      outer.unlock();

      outer.lock();
      inner.lock(1, HOURS);
      inner.unlock();
      assertRenewed(outer);
      outer.unlock();
    }
  }

  @Test
  void aReadLockWithALeaseExpiresAfterItsRenewedWriteLock() throws Exception {
    LeaseReadWriteLock lock = client().getReadWriteLock(name);
    lock.writeLock().lock();
    lock.readLock().lock(SHORT_LEASE.toSeconds(), SECONDS);
    assertRenewed(lock.writeLock());

    lock.writeLock().unlock();

    assertThat(client().getReadWriteLock(name).writeLock().tryLock(LIMIT, SECONDS)).isTrue();
    assertThat(lock.readLock().isHeldByCurrentThread()).isFalse();
  }

  @Test
  void aMultiLockThatNamesALockTwiceHasItsLease() throws Exception {
    Leasehold locks = client();
    LeaseLock twice = locks.getMultiLock(locks.getLock(name), locks.getLock(name));

    twice.lock(1, HOURS);

    assertLeaseOfAnHour(twice);
    twice.unlock();
  }

  private static void assertRenewed(LeaseLock lock) {
    // Without a lease, this is what is left of the TTL, which the tests leave far below an hour.
    assertThat(lock.remainTimeToLive()).isBetween(1L, 300_000L);
  }

  private static void assertLeaseOfAnHour(LeaseLock lock) {
    assertThat(lock.remainTimeToLive()).isBetween(3_000_000L, 3_660_000L);
  }

  @Test
  void waitersAreServedInArrivalOrder() throws Exception {
    Leasehold locks = client();
    Hold first = locks.acquire(name);
    List<Future<Long>> tokens = new ArrayList<>();
    for (int i = 1; i <= 4; i++) {
      LeaseLock lock = client().getLock(name);
      tokens.add(spawn(() -> tokenOf(lock)));
      untilWaiters(locks, i);
    }

    first.release();

    for (int i = 1; i < tokens.size(); i++) {
      assertThat(result(tokens.get(i))).isGreaterThan(result(tokens.get(i - 1)));
    }
  }

  private static long tokenOf(LeaseLock lock) {
    lock.lock();
    try {
      return lock.getToken();
    } finally {
      lock.unlock();
    }
  }

  @Test
  void anInterruptedThreadLocksAndUnlocksAndStaysInterrupted() throws Exception {
    LeaseLock lock = client().getLock(name);

    Thread.currentThread().interrupt();
    lock.lock();
    assertThat(lock.isLocked()).isTrue();
    lock.unlock();

    assertThatThrownBy(lock::lockInterruptibly).isInstanceOf(InterruptedException.class);
    assertThat(lock.getHoldCount()).isZero();
  }

  @Test
  void aWriterDowngradesAndAReaderCannotUpgrade() throws Exception {
    LeaseReadWriteLock lock = client().getReadWriteLock(name);
    LeaseReadWriteLock remote = client().getReadWriteLock(name);

    lock.writeLock().lock();
    assertThat(lock.readLock().isLocked()).isFalse();
    assertThat(remote.readLock().forceUnlock()).isFalse();
    lock.readLock().lock();
    assertThat(lock.readLock().isLocked()).isTrue();
    assertThat(remote.writeLock().isLocked()).isTrue();
    assertThat(remote.readLock().tryLock()).isFalse();
    lock.writeLock().unlock();

    assertThat(remote.writeLock().isLocked()).isFalse();
    assertThat(remote.writeLock().tryLock()).isFalse();
    assertThat(remote.readLock().tryLock()).isTrue();
    assertThat(lock.writeLock().tryLock()).isFalse();
    assertThatThrownBy(lock.writeLock()::lock).hasMessageContaining("wait for itself");
    lock.readLock().unlock();
    remote.readLock().unlock();
    assertThat(remote.writeLock().tryLock(LIMIT, SECONDS)).isTrue();
  }

  @Test
  void theLeaseOfANestedReadLockEndsWithItsUnlock() throws Exception {
    LeaseLock lock = client().getReadWriteLock(name).readLock();
    lock.lock(1, HOURS);

    lock.lock(5, HOURS);
    assertThat(lock.remainTimeToLive()).isGreaterThan(HOURS.toMillis(4));
    lock.unlock();

    assertThat(lock.remainTimeToLive()).isBetween(3_000_000L, 3_660_000L);
  }

  @Test
  void aMultiLockTakesAllOrNoneAndStartsItsLeaseAtTheEnd() throws Exception {
    Leasehold locks = client();
    LeaseLock a = locks.getLock(name + "a");
    LeaseLock b = client().getLock(name + "b");
    LeaseLock both = locks.getMultiLock(b, a);
    Hold rival = locks.acquire(b.getName());

    assertThat(both.tryLock(100, MILLISECONDS)).isFalse();
    assertThat(a.isLocked()).isFalse();

    rival.release();
    both.lock(1, HOURS);
    assertThat(both.isHeldByCurrentThread()).isTrue();
    assertThat(both.remainTimeToLive()).isGreaterThan(3_000_000);
    both.unlock();
    assertThat(a.isLocked() || b.isLocked()).isFalse();
  }

  @Test
  void multiLocksInOppositeOrdersDoNotDeadlock() throws Exception {
    Leasehold locks = client();
    LeaseLock a = locks.getLock(name + "a");
    LeaseLock b = locks.getLock(name + "b");
    int[] count = {0};

    List<Future<Object>> threads =
        Stream.of(locks.getMultiLock(a, b), locks.getMultiLock(b, a))
            .map(lock ->
                spawn(() -> {
                  for (int i = 0; i < 100; i++) {
                    lock.lock();
                    count[0]++;
                    lock.unlock();
                  }
                  return null;
                }))
            .toList();

    for (Future<Object> thread : threads) {
      result(thread);
    }
    assertThat(count[0]).isEqualTo(200);
  }

  @ParameterizedTest
  @ValueSource(strings = {"a \"quoted\" \\ name\",\"ttl_ms\":1", "订单:42:支付", "{tag}:🔒\u2028"})
  void anUnusualNameReachesTheStoreUnchanged(String prefix) throws Exception {
    Leasehold locks = client();

    locks.getLock(prefix + name).lock();

    assertThat(locks.list()).extracting(LockInfo::name).contains(prefix + name);
    assertThat(onOtherThread(() -> locks.getLock(prefix + name).tryLock())).isFalse();
  }

  @Test
  void anInvalidNameIsRejectedAndHarmsNoOtherLock() throws Exception {
    Leasehold locks = client();
    Hold hold = locks.acquire(name);

    for (String bad : List.of("", "a\nb", "a\0", "\ud800", "x".repeat(513), "x".repeat(2 << 20))) {
      assertThatThrownBy(locks.getLock(bad)::lock).isInstanceOf(InvalidRequestException.class);
    }

    hold.release();
  }
}
