package dev.leasehold.spring;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.DeadlockException;
import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockOptions;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.context.ConfigurableApplicationContext;
import reactor.core.publisher.Mono;

/** Deadlocks that involve a {@link Locked} method, and what it says about a busy lock. */
class LockedWaitsTest {
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Service service;

  private final String name = UUID.randomUUID().toString();

  static class Service {
    /** A timeout of a hundred years counts as none. */
    @Locked(name = "#{#name}", timeout = "36500d", skipIfBusy = true)
    public void skipping(String name, Callable<?> body) throws Exception {
      body.call();
    }

    @Locked(names = "#{#names}", timeout = "0s")
    public void withoutWaiting(List<String> names) {}

    @Locked("#{#name}")
    public CompletableFuture<Boolean> future(String name, CompletableFuture<Boolean> work) {
      return work;
    }

    @Locked("#{#name}")
    public Mono<Boolean> mono(String name, Mono<Boolean> work) {
      return work;
    }
  }

  @BeforeAll
  static void start() {
    app = Apps.minimal(Service.class, "leasehold.url=memory:" + UUID.randomUUID());
    locks = app.getBean(Leasehold.class);
    service = app.getBean(Service.class);
    locks.ping(Duration.ofMinutes(2));
  }

  @AfterAll
  static void stop() {
    app.close();
    locks.close();
  }

  @Test
  void aMethodThatWaitsForItsOwnLockFailsAndReleasesIt() throws Exception {
    assertThatThrownBy(() -> service.skipping(name, () -> locks.acquire(name)))
        .isInstanceOf(DeadlockException.class);

    locks.acquire(name).release();
  }

  @Test
  void aDeadlockIsNotSkipped() {
    Callable<Boolean> call =
        () -> {
          service.skipping(name, () -> true);
          return true;
        };

    assertThatThrownBy(() -> locks.withLock(name, LockOptions.defaults(), call))
        .isInstanceOf(DeadlockException.class);
  }

  @Test
  void theCallerMayWaitForTheLocksOfAFutureAndAMono() throws Exception {
    CompletableFuture<Boolean> work = new CompletableFuture<>();
    CompletableFuture<Boolean> future = service.future(name + "a", work);
    CompletableFuture<Boolean> mono = service.mono(name + "b", Mono.fromFuture(work)).toFuture();
    Apps.await(() -> locks.getLock(name + "b").isLocked());
    work.completeOnTimeout(true, 4, SECONDS);

    locks.acquireAll(List.of(name + "a", name + "b"), LockOptions.defaults()).release();

    assertThat(future.get() && mono.get()).isTrue();
  }

  @Test
  void busyNamesTheLockAndItsHolder() throws Exception {
    try (Hold _ = locks.acquire(name + "b")) {
      assertThatThrownBy(() -> service.withoutWaiting(List.of(name + "a", name + "b")))
          .isInstanceOf(LockBusyException.class)
          .hasMessageContainingAll(name + "b", "this process")
          .hasMessageNotContaining(name + "a");
    }
  }
}
