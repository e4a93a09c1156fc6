package dev.leasehold;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Pools. {@link FaultsTest} has those with a killed or a faulty agent. */
class LockPoolTest extends Fixture {
  private static final List<String> COLORS = List.of("red", "green");
  private static final LockOptions LIMITED = DEFAULTS.timeout(Duration.ofSeconds(LIMIT));

  private Leasehold locks;

  @BeforeEach
  void connect() throws Exception {
    locks = client();
  }

  @Test
  void eachAcquireTakesAnotherMember() throws Exception {
    LockPool pool = locks.getPool(name, 4);

    List<Hold> holds =
        List.of(
            pool.acquire(),
            pool.tryAcquire().orElseThrow(),
            result(pool.acquireAsync()),
            result(pool.tryAcquireAsync()).orElseThrow());

    assertThat(holds)
        .map(hold -> hold.member().orElseThrow())
        .containsExactlyInAnyOrder("0", "1", "2", "3");
    assertThat(pool.tryAcquire()).isEmpty();
    assertThat(result(pool.tryAcquireAsync())).isEmpty();
  }

  @Test
  void aMemberIsThePlainMutexOfItsFullName() throws Exception {
    String green = name + ":green";
    Hold red = locks.acquire(name + ":red");

    Hold hold = locks.getPool(name, COLORS).acquire();

    assertThat(red.member()).isEmpty();
    assertThat(hold.member()).contains("green");
    assertThat(hold.name()).isEqualTo(green);
    assertThat(hold.tokens()).isEqualTo(Map.of(green, hold.token()));
    assertThat(hold.fences()).containsOnlyKeys(green);
    assertThat(hold.fences().get(green).name()).isEqualTo(green);
    assertThat(locks.tryAcquire(green)).isEmpty();
    assertThat(locks.tryAcquire(name)).isPresent();
  }

  @Test
  void aWaiterGetsTheMemberThatIsReleased() throws Exception {
    LockPool pool = locks.getPool(name, COLORS);
    pool.acquire();
    Hold second = pool.acquire();
    CompletableFuture<Hold> waiter = client().getPool(name, COLORS).acquireAsync();

    second.release();

    assertThat(result(waiter).name()).isEqualTo(second.name());
    assertThat(result(waiter).token()).isGreaterThan(second.token());
  }

  @Test
  void aBusyPoolIsNamedWithItsSize() throws Exception {
    LockPool pool =
        locks.getPool(name, List.of("red", "green", "red"), DEFAULTS.timeout(Duration.ZERO));
    pool.acquire();
    pool.acquire();

    assertThatThrownBy(pool::acquire)
        .isInstanceOf(LockBusyException.class)
        .hasMessage("no member of the pool \"%s\" (size 2) was free", name);
  }

  @Test
  void aScopeHoldsItsMemberUntilTheWorkEnds() throws Exception {
    LockPool pool = locks.getPool(name, 1, LIMITED);
    CompletableFuture<Hold> entered = new CompletableFuture<>();
    CompletableFuture<String> work = new CompletableFuture<>();

    assertThatThrownBy(() ->
            pool.withLock(hold -> {
              throw new IOException(hold.name());
            }))
        .hasMessage(name + ":0");
    CompletableFuture<String> scope =
        pool.withLockAsync(hold -> {
          entered.complete(hold);
          return work;
        });

    assertThat(locks.tryAcquire(result(entered).name())).isEmpty();
    work.complete("done");
    assertThat(result(scope)).isEqualTo("done");
    assertThat(locks.tryAcquire(name + ":0")).isPresent();
  }

  @Test
  void anAbandonedWaitLeavesNoHoldAndNoCooldown() throws Exception {
    Hold rival = locks.acquire(name + ":0");
    LockPool pool = locks.getPool(name, 1, DEFAULTS.minHold(Duration.ofHours(1)));
    FutureTask<Hold> blocking = new FutureTask<>(pool::acquire);
    Thread waiter = Threads.daemon("test", blocking);
    waiter.start();
    until(() -> waiter.getState() == Thread.State.WAITING);
    CompletableFuture<Hold> future = pool.acquireAsync();
    CompletableFuture<String> scope = pool.withLockAsync(hold -> completedFuture("ran"));

    waiter.interrupt();
    future.cancel(false);
    scope.cancel(false);
    assertThatThrownBy(() -> result(blocking)).hasCauseInstanceOf(InterruptedException.class);
    rival.release();

    assertThat(locks.getPool(name, 1, LIMITED).acquire().member()).contains("0");
  }

  @Test
  void theOptionsApplyToTheMember() throws Exception {
    LockPool pool = locks.getPool(name, COLORS, DEFAULTS.minHold(Duration.ofHours(1)));

    String first = pool.withLock(Hold::name);
    String second = pool.withLock(Hold::name);

    assertThat(first).isNotEqualTo(second);
    assertThat(pool.tryAcquire()).isEmpty();
  }

  @Test
  void aLossNamesTheMember() throws Exception {
    Hold hold = locks.getPool(name, COLORS).acquire();

    locks.getLock(hold.name()).forceUnlock();

    assertThat(hold.isHeld()).isFalse();
    assertThat(result(lossOf(hold)).name()).isEqualTo(name + ":" + hold.member().orElseThrow());
  }

  @Test
  void aTicketResumesTheMembersMutex() throws Exception {
    LockPool pool = locks.getPool(name, 1);
    Hold hold = pool.acquire();
    Map<String, Fence> fences = hold.fences();

    String ticket = hold.detach(Duration.ofHours(1));

    assertThat(pool.tryAcquire()).isEmpty();
    try (Hold resumed = client().resume(ticket)) {
      assertThat(resumed.name()).isEqualTo(name + ":0");
      assertThat(resumed.fences()).containsOnlyKeys(fences.keySet());
    }
    assertThat(pool.tryAcquire()).isPresent();
  }

  @Test
  void aListenerSeesOneAttemptAndThenTheMember() throws Exception {
    locks.acquire(name + ":red");
    List<String> events = new CopyOnWriteArrayList<>();
    locks.addListener(
        new LockListener() {
          @Override
          public void onAttempt(String lock) {
            events.add("attempt " + lock);
          }

          @Override
          public void onFailed(String lock, Failure failure, Duration waited) {
            events.add(failure + " " + lock);
          }

          @Override
          public void onAcquired(String lock, Duration waited) {
            events.add("acquired " + lock);
          }

          @Override
          public void onHoldEnded(LockAttempt attempt) {
            events.add(attempt.outcome() + " " + attempt.kind() + " " + attempt.names());
          }
        });
    LockPool pool = locks.getPool(name, COLORS);

    pool.withLock(hold -> pool.tryAcquire());

    assertThat(events)
        .containsExactly(
            "attempt " + name,
            "acquired " + name + ":green",
            "attempt " + name,
            "HELD " + name,
            "released mutex [" + name + ":green]");
  }

  @Test
  void aGrantThatIsLostBeforeItsUseQueuesAgain() throws Exception {
    List<String> granted = new CopyOnWriteArrayList<>();
    AtomicBoolean isFirst = new AtomicBoolean(true);
    locks.addListener(
        new LockListener() {
          @Override
          public void onAcquired(String lock, Duration waited) {
            granted.add(lock);
            if (isFirst.getAndSet(false)) {
              locks.getLock(lock).forceUnlock();
            }
          }
        });

    Hold hold = locks.getPool(name, 1, LIMITED).acquire();

    assertThat(hold.isHeld()).isTrue();
    assertThat(granted).containsExactly(name + ":0", name + ":0");
  }

  @Test
  void aPoolKeepsItsOwnCopyOfTheMembers() throws Exception {
    List<String> members = new ArrayList<>(Collections.nCopies(5000, "gr\"ün"));
    LockPool pool = locks.getPool(name, members);

    members.clear();

    assertThat(pool.getMembers()).containsExactly("gr\"ün");
    assertThat(pool.acquire().name()).isEqualTo(name + ":gr\"ün");
  }

  @Test
  void severalMembersAreGrantedTogether() throws Exception {
    LockPool pool = locks.getPool(name, 3, LIMITED).several(2);
    Hold rival = locks.acquire(name + ":0");

    Hold hold = pool.acquire();

    assertThat(hold.members()).containsExactly("1", "2");
    assertThat(hold.member()).isEmpty();
    assertThat(hold.name()).isEqualTo(name + ":1");
    assertThat(hold.tokens()).hasSize(2).containsEntry(hold.name(), hold.token());
    assertThat(hold.fences()).containsOnlyKeys(name + ":1", name + ":2");
    assertThat(rival.members()).isEmpty();
    hold.release();
    assertThat(result(pool.several(1).acquireAsync()).members()).hasSize(1);
  }

  @Test
  void tooFewFreeMembersAreBusyAndStayFree() throws Exception {
    LockPool pool = locks.getPool(name, 2, DEFAULTS.timeout(Duration.ZERO));
    locks.acquire(name + ":0");

    assertThatThrownBy(pool.several(2)::acquire)
        .isInstanceOf(LockBusyException.class)
        .hasMessage("fewer than 2 members of the pool \"%s\" (size 2) were free", name);

    assertThat(locks.acquire(name + ":1", LIMITED).isHeld()).isTrue();
  }

  @Test
  void anInvalidCountIsRejected() {
    for (int count : new int[] {-1, 0, 3}) {
      assertThatThrownBy(() -> locks.getPool(name, List.of("a", "b", "a")).several(count))
          .isInstanceOf(IllegalArgumentException.class)
          .hasMessageContaining("expected 1 to 2");
    }
  }

  @Test
  void aTicketResumesSeveralMembers() throws Exception {
    LockPool pool = locks.getPool(name, 2);
    Hold hold = pool.several(2).acquire();
    Map<String, Fence> fences = hold.fences();

    String ticket = hold.detach(Duration.ofHours(1));

    assertThat(pool.tryAcquire()).isEmpty();
    try (Hold resumed = client().resume(ticket)) {
      assertThat(resumed.name()).isEqualTo(hold.name());
      assertThat(resumed.fences()).hasSize(2).containsOnlyKeys(fences.keySet());
    }
    assertThat(pool.several(2).tryAcquire()).isPresent();
  }

  @Test
  void theLossOfOneMemberEndsTheSet() throws Exception {
    List<String> ends = new CopyOnWriteArrayList<>();
    locks.addListener(
        new LockListener() {
          @Override
          public void onHoldEnded(LockAttempt attempt) {
            ends.add(attempt.outcome() + " " + attempt.names());
          }
        });
    Hold hold = locks.getPool(name, 2).several(2).acquire();

    locks.getLock(name + ":1").forceUnlock();

    assertThat(result(lossOf(hold)).reason()).isEqualTo(LossReason.REVOKED);
    until(() -> !ends.isEmpty());
    assertThat(ends).containsExactly("lost " + List.of(name + ":0", name + ":1"));
  }

  @Test
  void aListenerSeesEachFailedWaitUnderThePoolsName() throws Exception {
    locks.getPool(name, 2).several(2).acquire();
    List<String> events = new CopyOnWriteArrayList<>();
    locks.addListener(
        new LockListener() {
          @Override
          public void onFailed(String lock, Failure failure, Duration waited) {
            events.add(failure + " " + lock);
          }
        });
    LockPool patient = locks.getPool(name, 2);
    LockPool brief = locks.getPool(name, 2, DEFAULTS.timeout(Duration.ofMillis(200)));

    for (boolean isSet : new boolean[] {false, true}) {
      events.clear();
      assertThat((isSet ? patient.several(2) : patient).tryAcquire()).isEmpty();
      assertThat((isSet ? brief.several(2) : brief).tryAcquire()).isEmpty();
      (isSet ? patient.several(2) : patient).acquireAsync().cancel(false);

      assertThat(events).containsExactly("HELD " + name, "TIMEOUT " + name, "CANCELLED " + name);
    }
  }

  @Test
  void theListHasAPoolThatHasWaiters() throws Exception {
    locks.acquire(name + ":0");

    CompletableFuture<Hold> waiter = locks.getPool(name, 2).several(2).acquireAsync();

    until(() ->
        locks.list().stream()
            .filter(lock -> lock.name().equals(name) && lock.holders().isEmpty())
            .anyMatch(lock -> lock.poolSize() == 2 && lock.waiters().size() == 1));
    assertThat(locks.inspect(name + ":0").poolSize()).isZero();
    waiter.cancel(false);
  }

  @Test
  void anInvalidPoolIsRejected() throws Exception {
    for (int size : new int[] {-1, 0, 4097, Integer.MAX_VALUE}) {
      assertThatThrownBy(() -> locks.getPool(name, size))
          .hasMessage("a pool has 1 to 4,096 members, not " + size);
    }
    assertThatThrownBy(() -> locks.getPool(name, List.of())).hasMessageContaining("not 0");
    Stream.of(DEFAULTS.read(), DEFAULTS.write(), DEFAULTS.permits(1, 2))
        .forEach(options ->
            assertThatThrownBy(() -> locks.getPool(name, COLORS, options))
                .isInstanceOf(IllegalArgumentException.class));
    assertThatThrownBy(locks.getPool(name, List.of("red", "x".repeat(512)))::acquire)
        .isInstanceOf(InvalidRequestException.class);

    assertThat(locks.getPool(name, 4096).tryAcquire()).isPresent();
  }
}
