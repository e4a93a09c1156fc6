package dev.leasehold;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;

class HoldTest extends Fixture {
  private static final Duration HOUR = Duration.ofHours(1);

  @Test
  void aHoldBelongsToNoThreadAndItsReleaseIsFinal() throws Exception {
    Leasehold locks = client();
    Hold hold = result(locks.acquireAsync(name));

    assertThatThrownBy(() -> locks.acquire(name, DEFAULTS.timeout(Duration.ofMillis(50))))
        .isInstanceOf(LockBusyException.class);
    result(hold.releaseAsync());
    Hold next = locks.tryAcquire(name).orElseThrow();
    hold.release();

    assertThat(hold.remaining()).isZero();
    assertThatThrownBy(hold::check).isInstanceOf(LockLostException.class);
    assertThat(locks.tryAcquire(name)).isEmpty();
    assertThat(next.token()).isGreaterThan(hold.token());
  }

  @Test
  void aCancelledFutureLeavesTheQueue() throws Exception {
    Leasehold locks = client();
    Hold hold = client().acquire(name);
    CompletableFuture<Hold> waiter = locks.acquireAsync(name);
    untilWaiters(locks, 1);

    waiter.cancel(false);

    untilWaiters(locks, 0);
    hold.release();
    // Some of these race with their grant.
    for (int i = 0; i < 200; i++) {
      locks.acquireAsync(name).orTimeout(i % 3, MILLISECONDS).thenAccept(Hold::release);
    }
    locks.acquire(name, DEFAULTS.timeout(Duration.ofSeconds(LIMIT))).release();
  }

  @Test
  void aGrantThatNoCodeUsedStartsNoCooldown() throws Exception {
    Leasehold locks = client();
    Leasehold rival = client();
    LockOptions job = DEFAULTS.minHold(HOUR);
    LockOptions longWait = DEFAULTS.timeout(Duration.ofSeconds(LIMIT));

    // As after an interrupt that races with the grant.
    ((AgentHold) locks.acquire(name, job)).cancel();
    rival.acquire(name, longWait).release();

    Hold second = rival.acquire(name + "b");
    assertThat(locks.getMultiLock(locks.getLock(name, job), locks.getLock(second.name())).tryLock())
        .isFalse();
    Hold first = rival.acquire(name, longWait);

    CompletableFuture<CompletableFuture<Hold>> started = new CompletableFuture<>();
    locks.addListener(
        new LockListener() {
          @Override
          public void onAcquired(String name, Duration waited) {
            started.join().cancel(false);
          }
        });
    CompletableFuture<Hold> waiter = locks.acquireAsync(name, job);
    started.complete(waiter);
    first.release();
    until(waiter::isCancelled);
    rival.acquire(name, longWait).release();
  }

  @Test
  void aBlockedCallbackDelaysNoOtherLock() throws Exception {
    Leasehold locks = client();
    CompletableFuture<Boolean> unblocked = new CompletableFuture<>();
    closing(() -> unblocked.complete(true));
    CountDownLatch blocked = new CountDownLatch(2);
    Runnable block =
        () -> {
          blocked.countDown();
          unblocked.join();
        };

    // Without the rival, the future could be complete already, and run the callback on this thread.
    Hold rival = client().acquire(name + "a");
    locks.acquireAsync(name + "a").thenRun(block);
    rival.release();
    locks.acquire(name + "b", DEFAULTS.lease(Duration.ofSeconds(1)).onLost(loss -> block.run()));
    assertThat(blocked.await(LIMIT, SECONDS)).as("both callbacks have begun").isTrue();

    Hold hold = locks.acquire(name, DEFAULTS.lease(Duration.ofSeconds(2)));

    assertThat(result(lossOf(hold)).reason()).isEqualTo(LossReason.LEASE_ENDED);
  }

  @Test
  void aLeaseCanBeExtendedAndShortened() throws Exception {
    Hold hold = client().acquire(name, DEFAULTS.lease(SHORT_LEASE));

    hold.extend(HOUR);
    Thread.sleep(SHORT_LEASE.toMillis() + 500);
    hold.extend(SHORT_LEASE);

    assertThat(result(lossOf(hold)).reason()).isEqualTo(LossReason.LEASE_ENDED);
    assertThatThrownBy(() -> hold.extend(HOUR)).isInstanceOf(LockLostException.class);
    client().acquire(name, DEFAULTS.timeout(Duration.ofSeconds(LIMIT)));
  }

  @Test
  void aHoldThatIsLeftToExpireOutlivesItsClient() throws Exception {
    Leasehold locks = client();

    locks.acquire(name, DEFAULTS.lease(HOUR)).letExpire();
    locks.close();

    assertThat(client().inspect(name).holders())
        .singleElement()
        .satisfies(holder -> assertThat(holder.leaseLeft()).isGreaterThan(Duration.ofMinutes(50)));
  }

  @Test
  void aLockDelayFollowsALoss() throws Exception {
    Leasehold locks = client();
    Hold hold =
        locks.acquire(name, DEFAULTS.lease(Duration.ofSeconds(1)).lockDelay(Duration.ofMinutes(5)));

    result(lossOf(hold));
    assertThatThrownBy(hold::release).isInstanceOf(LockLostException.class);

    until(() -> locks.inspect(name).holders().get(0).state().equals("cooldown"));
  }

  @Test
  void severalLocksHaveATokenEach() throws Exception {
    Leasehold locks = client();

    Hold hold = locks.acquireAll(List.of(name + "b", name), DEFAULTS);

    assertThat(hold.tokens())
        .containsOnlyKeys(name, name + "b")
        .containsEntry(name + "b", hold.token());
    assertThat(locks.tryAcquire(name)).isEmpty();
  }

  @Test
  void eachAttemptAndEachHoldEndsInOneEvent() throws Exception {
    Leasehold locks = client();
    List<String> events = new CopyOnWriteArrayList<>();
    locks.addListener(
        new LockListener() {
          @Override
          public void onAcquired(String name, Duration waited) {
            events.add("acquired");
          }

          @Override
          public void onFailed(String name, Failure failure, Duration waited) {
            events.add(failure.name());
          }

          @Override
          public void onReleased(String name, Duration held) {
            events.add("released");
          }

          @Override
          public void onLost(String name, LossReason reason, Duration held) {
            events.add(reason.name());
          }
        });

    try (Hold hold = locks.acquire(name)) {
      locks.tryAcquire(name);
      locks.tryAcquire(name, DEFAULTS.timeout(Duration.ofMillis(10)));
      locks.acquireAsync(name).cancel(false);
      catchThrowable(() -> locks.acquire(""));
      hold.release();
    }
    Hold revoked = locks.acquire(name);
    locks.getLock(name).forceUnlock();
    catchThrowable(revoked::release);

    until(() -> events.contains("REVOKED"));
    assertThat(events)
        .containsExactly(
            "acquired",
            "HELD",
            "TIMEOUT",
            "CANCELLED",
            "CONFIG",
            "released",
            "acquired",
            "REVOKED");
  }

  @Test
  void closeEndsWaitsAndKeepsALockUntilItsRelease() throws Exception {
    Leasehold locks = client();
    Leasehold other = client();
    Hold hold = locks.acquire(name, DEFAULTS.ttl(HOUR));
    CompletableFuture<Hold> waiter = locks.acquireAsync(name);

    locks.close();

    assertThat(result(lossOf(hold)).reason()).isEqualTo(LossReason.CLOSED);
    assertThatThrownBy(() -> result(waiter)).hasCauseInstanceOf(IllegalStateException.class);
    assertThatThrownBy(locks.getLock(name)::lock).hasMessageContaining("closed");
    assertThat(other.getLock(name).tryLock(1, SECONDS)).isFalse();

    assertThatThrownBy(hold::release).isInstanceOf(LockLostException.class);
    other.acquire(name, DEFAULTS.timeout(Duration.ofSeconds(LIMIT)));
    assertThat(locks.closeWhenIdle(Duration.ofSeconds(LIMIT))).isTrue();
  }

  @Test
  void closeFreesAnUnreleasedLockAtItsDeadline() throws Exception {
    Leasehold locks = client();
    locks.acquire(name, DEFAULTS.ttl(SHORT_LEASE));

    locks.close();

    client().acquire(name, DEFAULTS.timeout(Duration.ofSeconds(LIMIT)));
    assertThat(locks.closeWhenIdle(Duration.ofSeconds(LIMIT))).isTrue();
  }

  @Test
  void closeWhenIdleEndsWaitsAndKeepsHolds() throws Exception {
    Leasehold locks = client();
    Hold hold = locks.acquire(name);
    CompletableFuture<Hold> waiter = locks.acquireAsync(name);

    locks.closeWhenIdle();

    assertThatThrownBy(() -> result(waiter)).hasCauseInstanceOf(IllegalStateException.class);
    assertThat(client().getLock(name).tryLock(3, SECONDS)).isFalse();
    hold.release();
  }
}
