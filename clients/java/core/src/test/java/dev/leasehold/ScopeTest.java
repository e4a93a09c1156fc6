package dev.leasehold;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;

/** The methods that own the release, and the executor for callbacks. */
class ScopeTest extends Fixture {
  private final Leasehold locks = client("memory:test-" + name);

  @Test
  void withLockReleasesHoweverTheWorkEnds() throws Exception {
    assertThat(locks.withLock(name, DEFAULTS, () -> locks.tryAcquire(name))).isEmpty();
    String held = locks.withLock(name, DEFAULTS, hold -> hold.name());
    assertThat(held).isEqualTo(name);
    assertThatThrownBy(() -> locks.withLock(name, DEFAULTS, ScopeTest::fail))
        .isInstanceOf(IOException.class);

    assertThat(locks.list()).isEmpty();
  }

  private static Object fail() throws IOException {
    throw new IOException();
  }

  @Test
  void withLockAsyncReleasesHoweverTheWorkEnds() throws Exception {
    Hold both =
        result(locks.withLocksAsync(List.of("a", "b"), DEFAULTS, held -> completedFuture(held)));
    assertThat(both.tokens()).containsOnlyKeys("a", "b");
    assertThatThrownBy(() -> result(locks.withLockAsync(name, DEFAULTS, hold -> null)))
        .hasCauseInstanceOf(NullPointerException.class);
    assertThatThrownBy(() ->
            result(
                locks.withLockAsync(
                    name, DEFAULTS, hold -> CompletableFuture.failedFuture(new IOException()))))
        .hasCauseInstanceOf(IOException.class);

    assertThat(locks.list()).isEmpty();
  }

  @Test
  void aLossFailsTheFutureButMasksNoException() {
    for (Exception failure : new Exception[] {null, new IOException()}) {
      CompletableFuture<Object> done =
          locks.withLockAsync(
              name,
              DEFAULTS,
              hold -> {
                locks.getLock(name).forceUnlock();
                return failure == null
                    ? completedFuture(1)
                    : CompletableFuture.failedFuture(failure);
              });

      Throwable error = done.handle((value, thrown) -> thrown).join();
      assertThat(failure == null ? error : error.getSuppressed()[0])
          .isInstanceOf(LockLostException.class);
    }
  }

  @Test
  void aTimeoutLeavesTheQueueButNotRunningWork() throws Exception {
    Leasehold first = client();
    Leasehold second = client();
    CompletableFuture<Hold> began = new CompletableFuture<>();
    CompletableFuture<String> work = new CompletableFuture<>();
    CompletableFuture<String> running =
        first.withLockAsync(
            name,
            DEFAULTS,
            hold -> {
              began.complete(hold);
              return work;
            });
    result(began);
    CompletableFuture<String> waiting = second.withLockAsync(name, DEFAULTS, hold -> work);
    untilWaiters(first, 1);

    running.cancel(true);
    assertThatThrownBy(() -> result(waiting.orTimeout(1, MILLISECONDS)))
        .hasCauseInstanceOf(TimeoutException.class);

    untilWaiters(first, 0);
    result(began).check();
    work.complete("done");
    until(() -> !second.getLock(name).isLocked());
  }

  @Test
  void cancellationsAtAnyMomentLeaveNothingHeld() throws Exception {
    locks.ping(Duration.ofSeconds(LIMIT));
    Random random = new Random(1);

    for (int i = 0; i < 500; i++) {
      CompletableFuture<Integer> scope =
          locks.withLockAsync(name + i, DEFAULTS, hold -> completedFuture(1));
      CompletableFuture<Integer> dependent = scope.thenApply(value -> value);
      LockSupport.parkNanos(random.nextInt(600_000));
      (random.nextBoolean() ? scope : dependent).cancel(true);
    }

    until(() -> locks.list().isEmpty());
  }

  @Test
  void callbacksRunOnTheExecutorUntilItRejectsThem() throws Exception {
    ExecutorService executor = Executors.newSingleThreadExecutor(task -> new Thread(task, "mine"));
    Leasehold client =
        closing(Leasehold.builder().url("memory:test-" + name).callbackExecutor(executor).build());
    CompletableFuture<String> notified = new CompletableFuture<>();
    client.acquire(name).onLost(loss -> notified.complete(Thread.currentThread().getName()));

    client.getLock(name).forceUnlock();

    assertThat(result(notified)).isEqualTo("mine");
    assertThat(threadOfWork(client)).isEqualTo("mine");
    executor.shutdown();
    assertThat(threadOfWork(client)).isEqualTo("leasehold-callback");
  }

  private String threadOfWork(Leasehold client) throws Exception {
    return result(
        client.withLockAsync(
            name, DEFAULTS, held -> completedFuture(Thread.currentThread().getName())));
  }

  @Test
  void aGrantThatIsLostWhileAListenerBlocksIsRequestedAgain() throws Exception {
    SlowListener listener = new SlowListener();
    locks.addListener(listener);
    LeaseLock lock = locks.getLock(name);

    listener.blocksAtGrant.set(true);
    locks.withLock(name, DEFAULTS, hold -> assertThat(hold.isHeld()).isTrue());
    listener.blocksAtGrant.set(true);
    result(locks.acquireAsync(name, DEFAULTS)).release();
    listener.blocksAtGrant.set(true);
    lock.lock();
    lock.unlock();

    until(() -> listener.ends.size() == 6);
    assertThat(listener.ends).filteredOn("lost"::equals).hasSize(3);
    assertThat(listener.attempts).hasValue(6);
    assertThat(locks.list()).isEmpty();
  }

  @Test
  void noWorkStartsOnALockThatIsLostWhileAListenerBlocks() throws Exception {
    String ticket = locks.acquire(name).detach(Duration.ofMinutes(1));
    SlowListener listener = new SlowListener();
    locks.addListener(listener);
    AtomicInteger calls = new AtomicInteger();

    listener.blocksAtGrant.set(true);
    assertThatThrownBy(() -> locks.resume(ticket)).isInstanceOf(LockLostException.class);
    listener.blocksAtWork.set(true);
    assertThatThrownBy(() -> locks.withLock(name, DEFAULTS, hold -> calls.incrementAndGet()))
        .isInstanceOf(LockLostException.class);
    listener.blocksAtWork.set(true);
    CompletableFuture<Integer> scope =
        locks.withLockAsync(name, DEFAULTS, hold -> completedFuture(calls.incrementAndGet()));
    assertThatThrownBy(() -> result(scope)).hasCauseInstanceOf(LockLostException.class);

    assertThat(calls).hasValue(0);
    until(() -> listener.ends.equals(List.of("lost", "lost", "lost")));
  }

  @Test
  void aGrantThatIsLostInAListenerIsNotRequestedAfterTheTimeout() {
    SlowListener listener = new SlowListener();
    locks.addListener(listener);
    LockOptions noWait = DEFAULTS.timeout(Duration.ZERO);

    listener.blocksAtGrant.set(true);
    assertThatThrownBy(() -> locks.acquire(name, noWait)).isInstanceOf(LockLostException.class);
    listener.blocksAtGrant.set(true);
    assertThatThrownBy(() -> result(locks.acquireAsync(name, noWait)))
        .hasCauseInstanceOf(LockLostException.class);

    assertThat(listener.attempts).hasValue(2);
  }

  @Test
  void aListenerThatBlocksDelaysNoLossOnTheCallbackExecutor() throws Exception {
    ExecutorService executor = Executors.newSingleThreadExecutor();
    closing(executor::shutdown);
    Leasehold client =
        closing(Leasehold.builder().url("memory:test-" + name).callbackExecutor(executor).build());
    CompletableFuture<LockLostException> first = lossOf(client.acquire("first"));
    CompletableFuture<LockLostException> second = lossOf(client.acquire("second"));
    List<Boolean> notified = new CopyOnWriteArrayList<>();
    client.addListener(
        new LockListener() {
          @Override
          public void onWaitEnded(LockAttempt attempt) {
            client.getLock("first").forceUnlock();
            notified.add(Threads.await(first, LIMIT * Clock.SECOND));
          }

          @Override
          public void onHoldEnded(LockAttempt attempt) {
            client.getLock("second").forceUnlock();
            notified.add(Threads.await(second, LIMIT * Clock.SECOND));
          }
        });

    result(result(client.acquireAsync(name, DEFAULTS)).releaseAsync());

    assertThat(notified).containsExactly(true, true);
  }

  /** Blocks once for each flag that is set, until the hold is lost. */
  private final class SlowListener implements LockListener {
    final AtomicBoolean blocksAtGrant = new AtomicBoolean();
    final AtomicBoolean blocksAtWork = new AtomicBoolean();
    final AtomicInteger attempts = new AtomicInteger();
    final List<String> ends = new CopyOnWriteArrayList<>();

    @Override
    public void onWaitStarted(LockAttempt attempt) {
      attempts.incrementAndGet();
    }

    @Override
    public void onWaitEnded(LockAttempt attempt) {
      block(blocksAtGrant, attempt);
    }

    @Override
    public Runnable onWorkStarted(LockAttempt attempt) {
      block(blocksAtWork, attempt);
      return () -> {};
    }

    @Override
    public void onHoldEnded(LockAttempt attempt) {
      ends.add(attempt.outcome());
    }

    private void block(AtomicBoolean flag, LockAttempt attempt) {
      if (flag.getAndSet(false)) {
        locks.getLock(name).forceUnlock();
        lossOf(attempt.hold().orElseThrow()).join();
      }
    }
  }

  @Test
  void anErrorInAListenerLeaksNoHold() throws Exception {
    locks.addListener(
        new LockListener() {
          @Override
          public void onAcquired(String lock, Duration waited) {
            throw new NoClassDefFoundError("expected by the test");
          }
        });

    locks.acquire(name).release();

    assertThat(locks.list()).isEmpty();
  }
}
