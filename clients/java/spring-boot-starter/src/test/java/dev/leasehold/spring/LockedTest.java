package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import dev.leasehold.LossReason;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.SubmissionPublisher;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import reactor.core.publisher.Mono;

class LockedTest {
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Service service;

  record Order(long id) {}

  record Tree(List<Tree> children, Runnable undo) {}

  interface Contract {
    @Locked("contract:#{#declared}")
    String inherited(String declared);
  }

  @EnableAsync(proxyTargetClass = true)
  static class Service implements Contract {
    @Locked(name = "#{#name}", timeout = "50ms")
    public <T> T run(Object name, Callable<T> body) throws Exception {
      return body.call();
    }

    @Locked("${region}:#{#order.id}:#{#p1}:#{@environment.getProperty('region')}")
    String template(Order order, String step) {
      return CurrentLock.hold().name();
    }

    @Override
    public String inherited(String renamed) {
      return CurrentLock.hold().name();
    }

    @Locked(name = "optional", timeout = "0", skipIfBusy = true)
    public void optional(Runnable body) {
      body.run();
    }

    @Locked(name = "leased", lease = "3s", interruptOnLoss = true)
    public void sleepForever() throws InterruptedException {
      Thread.sleep(Long.MAX_VALUE);
    }

    @Locked("#{#name}")
    public <T> CompletableFuture<T> later(String name, Callable<CompletableFuture<T>> body)
        throws Exception {
      return body.call();
    }

    @Locked(names = {"#{#from}", "#{#to}"})
    public <T> T transfer(String from, String to, Callable<T> body) throws Exception {
      return body.call();
    }

    @Locked(names = {"#{#from}", "#{#to}"})
    public CompletableFuture<Hold> transferLater(String from, String to) {
      return CompletableFuture.completedFuture(CurrentLock.hold());
    }

    @Locked(name = "import", lease = "10m")
    public Duration leased() {
      return CurrentLock.hold().remaining();
    }

    @Locked("stream")
    public Stream<Boolean> stream() {
      return Stream.of("stream").map(LockedTest::isLocked);
    }

    @Locked("stream")
    public LongStream numbers() {
      return LongStream.of(7).filter(element -> isLocked("stream"));
    }

    @Locked("stream")
    public Iterator<Boolean> iterator() {
      return Stream.of("stream").map(LockedTest::isLocked).iterator();
    }

    @Locked("stream")
    public <T> Iterable<T> iterable(Iterable<T> result) {
      return result;
    }

    @Locked("tree")
    public Tree tree() {
      return new Tree(List.of(), () -> {});
    }

    @Async
    @Locked("async")
    public CompletableFuture<Thread> async() {
      CurrentLock.assertHeld();
      return CompletableFuture.completedFuture(Thread.currentThread());
    }
  }

  @BeforeAll
  static void start() {
    app = Apps.minimal(Service.class, "region=eu");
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
  void theLockIsHeldDuringTheCallAndFreeAfterIt() throws Exception {
    assertThat(service.run("a", () -> locks.tryAcquire("a"))).isEmpty();

    assertThat(isLocked("a")).isFalse();
    assertThatThrownBy(CurrentLock::assertHeld).isInstanceOf(IllegalStateException.class);
  }

  @Test
  void aNameCombinesPropertiesParametersAndBeans() {
    assertThat(service.template(new Order(7), "付款\"")).isEqualTo("eu:7:付款\":eu");
    assertThat(service.inherited("x")).isEqualTo("contract:x");
  }

  @Test
  void aValueThatWouldExcludeNothingCannotNameALock() {
    assertThatThrownBy(() -> service.run(null, () -> 1)).hasMessageContaining("#{#name} is null");
    assertThatThrownBy(() -> service.run(new Object(), () -> 1)).hasMessageContaining("toString");
    assertThatThrownBy(() -> service.run(new byte[] {1}, () -> 1)).hasMessageContaining("byte[]");
  }

  @Test
  void aBusyLockThrowsOrSkips() throws Exception {
    try (Hold other = locks.acquire("optional")) {
      assertThatThrownBy(() -> service.run("optional", () -> 1))
          .isInstanceOf(LockBusyException.class);
      service.optional(() -> {
        throw new AssertionError("it ran");
      });
    }
  }

  @Test
  void itIsReentrantWithItselfAndWithGetLock() throws Exception {
    Callable<Long> token = () -> CurrentLock.hold().token();
    locks.getLock("b").lock();

    assertThat(service.run("b", () -> service.run("b", token)))
        .isEqualTo(locks.getLock("b").getToken());
    locks.getLock("b").unlock();
    service.run(
        "b",
        () -> {
          assertThat(locks.getLock("b").tryLock()).isTrue();
          locks.getLock("b").unlock();
          return null;
        });
    assertThat(isLocked("b")).isFalse();
  }

  @Test
  void aNestedMethodCannotEndItsCallersHold() throws Exception {
    Callable<Boolean> nested =
        () -> {
          Hold hold = CurrentLock.hold();
          hold.release();
          hold.releaseAsync().join();
          assertThatThrownBy(() -> hold.detach(Duration.ofHours(1)))
              .isInstanceOf(RuntimeException.class);
          hold.check();
          return hold.fences().containsKey("nested") && isLocked("nested");
        };

    assertThat(service.run("nested", () -> service.run("nested", nested))).isTrue();
    locks.getLock("nested").lock();
    assertThat(service.run("nested", nested)).isTrue();
    locks.getLock("nested").unlock();

    assertThat(isLocked("nested")).isFalse();
  }

  @Test
  void aLostHoldThatWasNeverUnlockedDoesNotFailLaterCallsOnItsThread() throws Exception {
    Lock registered = new LeaseholdLockRegistry(locks, "", LockOptions.defaults()).obtain("stale");
    locks.getLock("stale").lock();
    long lost = locks.getLock("stale").getToken();
    revoke("stale");

    for (int i = 0; i < 2; i++) {
      assertThat(service.run("stale", () -> CurrentLock.hold().token())).isGreaterThan(lost);
      registered.lock();
      registered.unlock();
    }

    assertThatThrownBy(locks.getLock("stale")::unlock).hasCauseInstanceOf(LockLostException.class);
  }

  @Test
  void theRegistryReportsALossOnceWhenItsLockIsReentered() {
    Lock lock = new LeaseholdLockRegistry(locks, "", LockOptions.defaults()).obtain("once");
    lock.lock();
    revoke("once");

    assertThatThrownBy(lock::lock).isInstanceOf(LockLostException.class);
    lock.lock();
    lock.unlock();

    assertThatThrownBy(lock::unlock).hasCauseInstanceOf(LockLostException.class);
  }

  @Test
  void aLossIsThrownButNeverMasksTheMethodsException() {
    assertThatThrownBy(() -> service.run("c", () -> revoke("c")))
        .isInstanceOf(LockLostException.class);
    assertThatThrownBy(() ->
            service.run(
                "c",
                () -> {
                  revoke("c");
                  throw new IOException();
                }))
        .isInstanceOf(IOException.class)
        .satisfies(e -> assertThat(e.getSuppressed()[0]).isInstanceOf(LockLostException.class));
  }

  @Test
  void aNestedCallDoesNotRunAfterALoss() {
    Callable<Object> inner =
        () -> {
          throw new AssertionError("it ran");
        };

    assertThatThrownBy(() -> service.run("d", () -> revoke("d") ? service.run("d", inner) : null))
        .isInstanceOf(LockLostException.class);
  }

  @Test
  void theEndOfALeaseCanInterruptTheMethod() {
    assertThatThrownBy(service::sleepForever)
        .isInstanceOf(InterruptedException.class)
        .extracting(e -> ((LockLostException) e.getSuppressed()[0]).reason())
        .isEqualTo(LossReason.LEASE_ENDED);
  }

  @Test
  void anInterruptedCallerKeepsItsFlagIfTheMethodCannotThrowTheInterrupt() {
    Thread.currentThread().interrupt();

    assertThatThrownBy(() -> service.inherited("x")).isInstanceOf(CancellationException.class);
    assertThat(Thread.interrupted()).isTrue();
  }

  @Test
  void aFutureHoldsTheLockUntilItCompletes() throws Exception {
    CompletableFuture<String> work = new CompletableFuture<>();

    CompletableFuture<String> result = service.later("e", () -> service.run("e", () -> work));

    assertThat(isLocked("e")).isTrue();
    work.complete("done");
    assertThat(result.get()).isEqualTo("done");
    assertThat(isLocked("e")).isFalse();
  }

  @Test
  void cancellingTheResultDoesNotFreeTheLockUnderRunningWork() throws Exception {
    CompletableFuture<String> work = new CompletableFuture<>();

    service.later("f", () -> work).cancel(true);

    assertThat(isLocked("f")).isTrue();
    work.completeExceptionally(new IOException());
    Apps.await(() -> !isLocked("f"));
  }

  @Test
  void aFutureFailsIfItsLockWasLost() throws Exception {
    CompletableFuture<String> work = new CompletableFuture<>();
    CompletableFuture<String> result = service.later("g", () -> work);

    revoke("g");
    work.complete("done");

    assertThatThrownBy(result::get).hasCauseInstanceOf(LockLostException.class);
  }

  @Test
  void aFutureCannotBorrowTheLockOfItsCaller() {
    assertThatThrownBy(() -> service.run("h", () -> service.later("h", CompletableFuture::new)))
        .hasMessageContaining("before the future of later completes");
  }

  @Test
  void anAsyncMethodWaitsForItsLockInTheBackground() throws Exception {
    CompletableFuture<Thread> result;
    try (Hold other = locks.acquire("async")) {
      result = service.async();
      assertThat(result).isNotDone();
    }

    assertThat(result.get()).isNotSameAs(Thread.currentThread());
  }

  @Test
  void severalNamesInAnyOrderDoNotDeadlock() throws Exception {
    int[] balance = {0};
    List<Callable<Object>> transfers = new ArrayList<>();
    for (int i = 0; i < 100; i++) {
      String from = "account" + i % 2;
      String to = "account" + (i + 1) % 2;
      transfers.add(() -> service.transfer(from, to, () -> balance[0]++));
      transfers.add(() -> service.transferLater(to, from).get());
    }

    ExecutorService threads = Executors.newFixedThreadPool(8);
    for (Future<Object> done : threads.invokeAll(transfers)) {
      done.get();
    }
    threads.shutdown();

    assertThat(balance[0]).isEqualTo(100);
    assertThat(isLocked("account0") || isLocked("account1")).isFalse();
  }

  @Test
  void eachOfSeveralNamesHasItsTokenAndIsReentrant() throws Exception {
    Callable<Hold> hold = CurrentLock::hold;

    List<Hold> holds =
        service.transfer(
            "y",
            "x",
            () -> List.of(hold.call(), service.run("x", hold), service.transfer("x", "z", hold)));

    assertThat(holds).map(Hold::name).containsExactly("y", "x", "x");
    assertThat(holds.get(0).tokens())
        .containsOnlyKeys("x", "y")
        .containsEntry("x", holds.get(1).token());
    assertThat(holds.get(2).tokens()).containsOnlyKeys("x", "z");
    assertThat(service.transfer("x", "x", hold).tokens()).containsOnlyKeys("x");
    assertThatThrownBy(() -> service.transfer("x", "y", () -> revoke("y")))
        .isInstanceOf(LockLostException.class);
    assertThat(isLocked("x") || isLocked("y") || isLocked("z")).isFalse();
  }

  @Test
  void aLongLeaseIsTheTtl() {
    assertThat(service.leased()).isGreaterThan(Duration.ofMinutes(3));
  }

  @Test
  void lazyAndUndeclaredResultsRunUnderTheLock() throws Exception {
    Executor later = CompletableFuture.delayedExecutor(100, TimeUnit.MILLISECONDS);

    assertThat(service.stream()).containsExactly(true);
    assertThat(service.numbers()).containsExactly(7L);
    assertThat(service.iterator()).toIterable().containsExactly(true);
    assertThat(service.run("h", () -> IntStream.of(7).filter(element -> isLocked("h"))).sum())
        .isEqualTo(7);
    assertThat(service.run("i", () -> CompletableFuture.supplyAsync(() -> isLocked("i"), later)))
        .isCompletedWithValue(true);
    assertThat(service.run("j", () -> Mono.fromSupplier(() -> isLocked("j"))).block()).isTrue();
    assertThatThrownBy(() -> service.run("k", SubmissionPublisher::new))
        .hasMessageContaining("goes on");
  }

  @Test
  void aLazyIterableIsReadUnderTheLockAndANamedOneIsKept() throws Exception {
    Iterable<Boolean> lazy = () -> Stream.of("stream").map(LockedTest::isLocked).iterator();
    Iterable<Path> named = Path.of("a");

    assertThat(service.iterable(lazy)).containsExactly(true);
    assertThat(service.run("stream", () -> lazy)).containsExactly(true);
    assertThat(service.iterable(named)).isSameAs(named);
    assertThat(service.tree().children()).isEmpty();
  }

  @Test
  void anUndeclaredTaskIsRejected() throws Exception {
    Callable<String> callable = () -> "";
    Supplier<String> supplier = () -> "";
    Thread value = new Thread();

    assertThatThrownBy(() -> service.run("l", () -> callable)).hasMessageContaining("its Callable");
    assertThatThrownBy(() -> service.run("l", () -> supplier)).hasMessageContaining("its Supplier");
    assertThat(service.run("l", () -> value)).isSameAs(value);
    assertThat(isLocked("l")).isFalse();
  }

  private static boolean isLocked(String name) {
    return locks.getLock(name).isLocked();
  }

  private static boolean revoke(String name) {
    return locks.getLock(name).forceUnlock();
  }
}
