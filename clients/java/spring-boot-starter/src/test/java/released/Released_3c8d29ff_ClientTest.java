package released;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMinutes;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.HoldFunction;
import dev.leasehold.InvalidRequestException;
import dev.leasehold.LeaseLock;
import dev.leasehold.LeaseSemaphore;
import dev.leasehold.Leasehold;
import dev.leasehold.LockAttempt;
import dev.leasehold.LockListener;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import dev.leasehold.LossReason;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/**
 * Uses what the client of 0.3.0 added, from outside its package. Never remove or weaken an
 * assertion.
 */
class Released_3c8d29ff_ClientTest {
  private static final LockOptions DEFAULTS = LockOptions.defaults();

  /** A ticket that this release has issued, for a lock that no longer exists. */
  private static final String OLD_TICKET =
      "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5"
          + "YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081";

  private final Leasehold locks = Leasehold.connect("memory:");

  @BeforeEach
  void connect() {
    locks.ping(ofMinutes(2));
  }

  @AfterEach
  void close() {
    locks.close();
  }

  @Test
  void aDetachedLockIsResumedByAnotherClient() throws Exception {
    Hold first = locks.acquire("detached");
    String ticket = first.detach(ofHours(1));
    assertThat(ticket).startsWith("lh1.");

    try (Leasehold worker = Leasehold.connect("memory:")) {
      assertThat(worker.tryAcquire("detached")).isEmpty();
      try (Hold second = worker.resume(ticket)) {
        assertThat(second.name()).isEqualTo("detached");
        assertThat(second.token()).isEqualTo(first.token());
      }
    }

    assertThat(locks.tryAcquire("detached")).isPresent();
  }

  @Test
  void aTicketOfThisReleaseIsUnderstood() {
    assertThatThrownBy(() -> locks.resume(OLD_TICKET)).isInstanceOf(LockLostException.class);
    assertThatThrownBy(() -> locks.resume(OLD_TICKET + "0"))
        .isInstanceOf(InvalidRequestException.class);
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
  void closeWhenIdleSaysWhetherTheHoldsHaveEnded() throws Exception {
    Hold hold = locks.acquire("a");
    assertThat(locks.closeWhenIdle(ZERO)).isFalse();

    hold.release();
    assertThat(locks.closeWhenIdle(ofMinutes(1))).isTrue();
  }

  @Test
  void optionsHaveGetters() {
    Consumer<LockLostException> onLost = loss -> {};
    LockOptions options =
        DEFAULTS
            .timeout(ofMinutes(1))
            .lease(ofMinutes(2))
            .ttl(ofMinutes(3))
            .silence(ofMinutes(4))
            .minHold(ofMinutes(5))
            .lockDelay(ofMinutes(6))
            .replicas(1)
            .label("mine")
            .onLost(onLost)
            .interruptOnLoss();

    assertThat(options.getTimeout()).contains(ofMinutes(1));
    assertThat(options.getLease()).contains(ofMinutes(2));
    assertThat(options.getTtl()).contains(ofMinutes(3));
    assertThat(options.getSilence()).contains(ofMinutes(4));
    assertThat(options.getMinHold()).isEqualTo(ofMinutes(5));
    assertThat(options.getLockDelay()).isEqualTo(ofMinutes(6));
    assertThat(options.getReplicas()).isOne();
    assertThat(options.getLabel()).contains("mine");
    assertThat(options.getOnLost()).containsSame(onLost);
    assertThat(options.isInterruptOnLoss()).isTrue();
    assertThat(List.of(options.isFsync(), options.isRead(), options.isWrite())).containsOnly(false);
    assertThat(List.of(options.getPermits(), options.getCapacity())).containsExactly(0, 0);
  }

  @Test
  void optionsAreValues() {
    LockOptions options = DEFAULTS.label("mine");

    assertThat(options).isEqualTo(DEFAULTS.label("mine")).isNotEqualTo(DEFAULTS);
    assertThat(options).hasSameHashCodeAs(DEFAULTS.label("mine"));
    assertThat(options.toString()).contains("mine");
  }

  @Test
  void silenceIsAReasonForALoss() {
    assertThat(LossReason.valueOf("SILENCE")).isEqualTo(LossReason.SILENCE);
  }

  @Test
  void callbacksRunOnTheChosenExecutor() throws Exception {
    Executor executor = task -> new Thread(task, "mine").start();
    CompletableFuture<String> thread = new CompletableFuture<>();

    try (Leasehold client = Leasehold.builder().url("memory:").callbackExecutor(executor).build()) {
      client.acquire("a").onLost(loss -> thread.complete(Thread.currentThread().getName()));
      client.getLock("a").forceUnlock();

      assertThat(thread.get()).isEqualTo("mine");
    }
  }

  @Test
  void aListenerSeesAttemptsAndHolds() throws Exception {
    Recorder recorder = new Recorder();
    locks.addListener(recorder);

    long token = locks.withLock("a", DEFAULTS, (Hold hold) -> hold.token());

    LockAttempt attempt = recorder.ended.take();
    assertThat(recorder.events).containsExactly("wait", "granted", "work", "done");
    assertThat(attempt.names()).containsExactly("a");
    assertThat(attempt.kind()).isEqualTo("mutex");
    assertThat(attempt.outcome()).isEqualTo("released");
    assertThat(attempt.lossReason()).isEmpty();
    assertThat(attempt.hold().map(Hold::token)).contains(token);
    assertThat(attempt.waitTime()).isPositive();
    assertThat(attempt.holdTime()).isPositive();
    assertThat(attempt.releaseTime()).isPresent();
  }

  private static final class Recorder implements LockListener {
    final List<String> events = new CopyOnWriteArrayList<>();
    final BlockingQueue<LockAttempt> ended = new LinkedBlockingQueue<>();

    @Override
    public void onWaitStarted(LockAttempt attempt) {
      events.add("wait");
    }

    @Override
    public void onWaitEnded(LockAttempt attempt) {
      events.add(attempt.outcome());
    }

    @Override
    public Runnable onWorkStarted(LockAttempt attempt) {
      events.add("work");
      return () -> events.add("done");
    }

    @Override
    public void onHoldEnded(LockAttempt attempt) {
      ended.add(attempt);
    }
  }
}
