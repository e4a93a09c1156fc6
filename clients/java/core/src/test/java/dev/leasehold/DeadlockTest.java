package dev.leasehold;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import dev.leasehold.testkit.RedisServer;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;

/** Waits that can never end, correct programs that resemble them, and why a lock is busy. */
@Order(2)
class DeadlockTest extends Fixture {
  @Test
  void aVirtualThreadThatWaitsForItselfFailsAndKeepsItsHold() throws Exception {
    Leasehold locks = client();
    FutureTask<Throwable> program =
        new FutureTask<>(
            () -> locks.withLock(name, DEFAULTS, () -> catchThrowable(locks.getLock(name)::lock)));

    Thread.startVirtualThread(program);

    assertThat(result(program)).isInstanceOf(DeadlockException.class).hasMessageContaining(name);
    locks.acquire(name).release();
  }

  @Test
  void oppositeOrdersHaveOneVictim() throws Exception {
    CyclicBarrier bothHold = new CyclicBarrier(2);

    Future<String> first = spawn(() -> lockInOrder(name + "a", name + "b", bothHold));
    Future<String> second = spawn(() -> lockInOrder(name + "b", name + "a", bothHold));

    assertThat(List.of(result(first), result(second))).containsExactlyInAnyOrder("done", "victim");
  }

  private String lockInOrder(String outer, String inner, CyclicBarrier bothHold) throws Exception {
    Leasehold locks = client();
    try {
      return locks.withLock(
          outer,
          DEFAULTS,
          () -> {
            bothHold.await();
            return locks.withLock(inner, DEFAULTS, () -> "done");
          });
    } catch (DeadlockException e) {
      assertThat(e).hasMessageContainingAll(outer, inner);
      return "victim";
    }
  }

  @Test
  void aMultiLockThatIsTheVictimReleasesWhatItHas() throws Exception {
    Leasehold locks = client();
    LeaseLock both = locks.getMultiLock(locks.getLock(name + "a"), locks.getLock(name + "b"));

    assertThatThrownBy(() -> locks.withLock(name + "b", DEFAULTS, _ -> lock(both)))
        .isInstanceOf(DeadlockException.class);

    assertThat(locks.getLock(name + "a").getHoldCount()).isZero();
  }

  private static boolean lock(LeaseLock lock) {
    lock.lock();
    return true;
  }

  @Test
  void aWaitForOnesOwnLeaseEndsWithThatLease() throws Exception {
    Leasehold locks = client();
    LeaseLock leased = locks.getLock(name);
    leased.lock(SHORT_LEASE);
    Hold expiring = leased.currentHold().orElseThrow();

    assertThat(locks.acquire(name).token()).isGreaterThan(expiring.token());
  }

  @Test
  void aLeaseThatIsSetAfterTheGrantCountsToo() throws Exception {
    Leasehold locks = client();
    locks.getLock(name).lock();
    Hold expiring = locks.getLock(name).currentHold().orElseThrow();
    expiring.extend(SHORT_LEASE);

    assertThat(locks.acquire(name).token()).isGreaterThan(expiring.token());
  }

  @Test
  void aLeaseThatReenteringHasRemovedEndsNoWait() throws Exception {
    Leasehold locks = client();

    Future<Hold> program =
        spawn(() -> {
          locks.getLock(name).lock(Duration.ofHours(1));
          locks.getLock(name).lock();
          return locks.acquire(name);
        });

    assertThatThrownBy(() -> result(program)).hasCauseInstanceOf(DeadlockException.class);
  }

  @Test
  void theClientsOfAMemoryStoreDetectACycleTogether() throws Exception {
    Leasehold first = client("memory:" + name);
    Leasehold second = client("memory:" + name);

    assertThatThrownBy(() -> first.withLock(name, DEFAULTS, () -> second.acquire(name)))
        .isInstanceOf(DeadlockException.class);
  }

  @Test
  void aWaitForOnesOwnHandleOnlyWarnsAlsoInAMemoryStore() throws Exception {
    List<String> warnings = new CopyOnWriteArrayList<>();
    closing(new Warnings(warnings::add));
    Leasehold locks = client("memory:" + name);
    Hold handle = locks.acquire(name);
    Future<Boolean> worker =
        spawn(() -> {
          try (handle) {
            until(() -> warnings.stream().anyMatch(text -> text.contains(name)));
          }
          return true;
        });

    locks.acquire(name).release();

    result(worker);
  }

  @Test
  void busyNamesTheHolderAndTheLockOfASet() throws Exception {
    Leasehold locks = client();
    Leasehold rival = client();
    rival.acquire(name + "b", DEFAULTS.label("hung-job"));
    until(() -> "hung-job".equals(locks.inspect(name + "b").holders().getFirst().label()));
    Duration timeout = Duration.ofSeconds(3);
    LeaseLock both = locks.getMultiLock(locks.getLock(name + "c"), locks.getLock(name + "b"));

    Future<?> set =
        spawn(() -> locks.acquireAll(List.of(name + "a", name + "b"), DEFAULTS.timeout(timeout)));
    Throwable ofMultiLock = catchThrowable(() -> both.lockWithin(timeout));

    assertThat(Stream.of(ofMultiLock, catchThrowable(() -> result(set)).getCause()))
        .allSatisfy(busy ->
            assertThat(busy)
                .isInstanceOf(LockBusyException.class)
                .hasMessageContainingAll(name + "b", "hung-job"));
    assertThatThrownBy(() -> rival.getLock(name + "b").lockWithin(Duration.ZERO))
        .hasMessageContaining("this process");
  }

  static class UnderRun {
    public static void main(String[] args) throws Exception {
      LeaseLock lock = Leasehold.connect(args[0]).getLock(args[1]);
      FutureTask<Boolean> background = new FutureTask<>(lock::tryLock);
      Thread.startVirtualThread(background);
      System.out.println("in the background: " + background.get());
      try {
        System.out.println("on the main thread: " + lock.tryLock());
      } catch (DeadlockException e) {
        System.out.println("on the main thread: deadlock");
      }
    }
  }

  @Test
  void theLockOfTheProgramsOwnRunFailsOnlyItsMainThread() throws Exception {
    String url = RedisServer.shared().url();
    ProcessBuilder command = Child.java(UnderRun.class.getName(), url, name);
    command.command().addAll(0, List.of(PROGRAM.toString(), "run", name, "--url", url, "--"));

    Child run = start(command);

    assertThat(run.expect("in the background: ")).endsWith("false");
    assertThat(run.expect("on the main thread: ")).endsWith("deadlock");
  }
}
