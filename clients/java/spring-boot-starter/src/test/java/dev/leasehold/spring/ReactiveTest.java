package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Named.named;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.IntFunction;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Named;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.reactivestreams.Subscription;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.reactive.AbstractReactiveTransactionManager;
import org.springframework.transaction.reactive.GenericReactiveTransaction;
import org.springframework.transaction.reactive.TransactionSynchronizationManager;
import reactor.core.Disposable;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;
import reactor.core.publisher.Sinks;
import reactor.core.scheduler.Schedulers;
import reactor.util.context.ContextView;

class ReactiveTest {
  private static final List<String> OUTCOMES = new CopyOnWriteArrayList<>();

  private static volatile Mono<Void> commit = Mono.empty();
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Service service;

  /** Records how transactions end. A test decides how long a commit takes. */
  static class Transactions extends AbstractReactiveTransactionManager {
    @Override
    protected Object doGetTransaction(TransactionSynchronizationManager manager) {
      return manager.isActualTransactionActive();
    }

    @Override
    protected boolean isExistingTransaction(Object transaction) {
      return (Boolean) transaction;
    }

    @Override
    protected Mono<Void> doBegin(
        TransactionSynchronizationManager manager, Object it, TransactionDefinition definition) {
      return Mono.empty();
    }

    @Override
    protected Mono<Void> doCommit(
        TransactionSynchronizationManager manager, GenericReactiveTransaction status) {
      return Mono.fromRunnable(() -> OUTCOMES.add("commit")).then(commit);
    }

    @Override
    protected Mono<Void> doRollback(
        TransactionSynchronizationManager manager, GenericReactiveTransaction status) {
      return Mono.fromRunnable(() -> OUTCOMES.add("rollback"));
    }
  }

  @EnableTransactionManagement(proxyTargetClass = true)
  static class Service {
    @Bean
    static Transactions transactions() {
      return new Transactions();
    }

    @Locked("#{#name}")
    public <T> Mono<T> mono(String name, Supplier<Mono<T>> body) {
      return body.get();
    }

    @Locked(names = {"#{#first}", "#{#second}"})
    public <T> Flux<T> flux(String first, String second, Supplier<Flux<T>> body) {
      return body.get();
    }

    @Locked(name = "feed", ttl = "5s")
    public Flux<Integer> feed(Flux<Integer> elements) {
      return elements;
    }

    @Locked(name = "busy", timeout = "0")
    public Mono<String> withShortTimeout() {
      return Mono.just("ran");
    }

    @Locked(name = "busy", timeout = "0", skipIfBusy = true)
    public Mono<String> optional() {
      return Mono.just("ran");
    }

    @Locked(name = "busy", timeout = "0")
    public String blocking(Supplier<String> body) {
      return body.get();
    }

    @Transactional
    public <T> Mono<T> transaction(Mono<T> body) {
      return body;
    }
  }

  @BeforeAll
  static void start() {
    app = Apps.minimal(Service.class);
    locks = app.getBean(Leasehold.class);
    service = app.getBean(Service.class);
    locks.ping(Duration.ofMinutes(2));
  }

  @AfterEach
  void nothingStaysHeld() throws Exception {
    Apps.await(() -> locks.list().isEmpty());
    OUTCOMES.clear();
    commit = Mono.empty();
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  private static Mono<Long> token() {
    return Mono.just(CurrentLock.hold().token());
  }

  private static boolean isLocked(String name) {
    return !locks.inspect(name).holders().isEmpty();
  }

  @Test
  void eachSubscriptionWaitsWithoutBlocking() throws Exception {
    Mono<Long> call = service.mono("a", ReactiveTest::token);
    Hold other = locks.acquire("a");

    CompletableFuture<Long> first = call.toFuture();

    assertThat(first).isNotDone();
    other.release();
    assertThat(first.get()).isGreaterThan(other.token());
    assertThat(isLocked("a")).isFalse();
    assertThat(call.block()).isGreaterThan(first.get());
  }

  @Test
  void aFluxHasItsLocksUntilItsLastElement() {
    Flux<Boolean> call =
        service.flux("b", "a", () -> Flux.just("a", "b").map(ReactiveTest::isLocked));

    assertThat(call.collectList().block()).containsExactly(true, true);
    assertThat(call.blockFirst()).isTrue();
  }

  /** Takes one element, and then neither requests nor cancels. */
  private static <T> Subscription abandon(Flux<T> call, Consumer<Throwable> onError) {
    CompletableFuture<Subscription> subscription = new CompletableFuture<>();
    call.subscribe(element -> {}, onError, () -> {}, subscription::complete);
    subscription.join().request(1);
    return subscription.join();
  }

  @Test
  void aShortFluxEndsWithoutItsSubscriber() throws Exception {
    CountDownLatch ended = new CountDownLatch(1);

    abandon(
        service.flux("a", "b", () -> Flux.range(0, 100).doOnComplete(ended::countDown)),
        error -> {});

    ended.await();
    Apps.await(() -> !isLocked("a"));
  }

  @Test
  void aLongFluxThatIsAbandonedIsCancelled() throws Exception {
    CountDownLatch cancelled = new CountDownLatch(1);
    CompletableFuture<Throwable> error = new CompletableFuture<>();
    Flux<Integer> elements = Flux.range(0, 1000).doOnCancel(cancelled::countDown);

    Subscription subscription = abandon(service.feed(elements), error::complete);

    cancelled.await();
    Apps.await(() -> !isLocked("feed"));
    subscription.request(Long.MAX_VALUE);
    assertThat(error.get()).hasMessageContaining("took no element for 5000 ms");
    assertThat(service.flux("a", "b", () -> elements).count().block()).isEqualTo(1000);
  }

  @Test
  void aMonoEndsWithoutDemand() throws Exception {
    CountDownLatch began = new CountDownLatch(1);
    CompletableFuture<Subscription> subscription = new CompletableFuture<>();
    CompletableFuture<String> result = new CompletableFuture<>();
    Supplier<Mono<String>> body =
        () -> {
          began.countDown();
          return Mono.just("ran");
        };

    service.mono("a", body).subscribe(result::complete, _ -> {}, () -> {}, subscription::complete);

    began.await();
    Apps.await(() -> !isLocked("a"));
    assertThat(result).isNotDone();
    subscription.get().request(1);
    assertThat(result.get()).isEqualTo("ran");
  }

  @Test
  void anErrorReleasesTheLock() {
    assertThatThrownBy(service.mono("a", () -> Mono.error(new IOException()))::block)
        .hasCauseInstanceOf(IOException.class);
    assertThatThrownBy(service.mono("a", () -> Mono.just(List.of().get(0)))::block)
        .isInstanceOf(IndexOutOfBoundsException.class);

    assertThat(isLocked("a")).isFalse();
  }

  @Test
  void aBusyLockFailsOrSkips() throws Exception {
    try (Hold other = locks.acquire("busy")) {
      assertThatThrownBy(service.withShortTimeout()::block).isInstanceOf(LockBusyException.class);
      assertThat(service.optional().block()).isNull();
    }
  }

  @Test
  void aLossCancelsTheWork() throws Exception {
    CompletableFuture<String> work = new CompletableFuture<>();
    CompletableFuture<String> result = service.mono("a", () -> Mono.fromFuture(work)).toFuture();
    Apps.await(() -> work.getNumberOfDependents() > 0);

    locks.getLock("a").forceUnlock();

    assertThatThrownBy(result::get).hasCauseInstanceOf(LockLostException.class);
    assertThat(work).isCancelled();
  }

  @Test
  void aNestedMethodReentersTheLock() {
    Mono<Boolean> isSame =
        service.mono(
            "a",
            () ->
                token()
                    .flatMap(outer ->
                        service.flux("a", "b", () -> token().flux()).single().map(outer::equals)));

    assertThat(isSame.block()).isTrue();
  }

  @Test
  void aNestedMethodCannotReleaseItsCallersLock() {
    Mono<Boolean> nested =
        service.mono(
            "a",
            () -> {
              CurrentLock.hold().release();
              return Mono.just(isLocked("a"));
            });

    assertThat(service.mono("a", () -> nested).block()).isTrue();
  }

  /** Reads a balance, and writes it a moment later. */
  private static Mono<Integer> increment(AtomicInteger balance) {
    return Mono.fromSupplier(balance::get)
        .delayElement(Duration.ofMillis(2))
        .doOnNext(read -> balance.set(read + 1));
  }

  private static Mono<Void> inParallel(int calls, IntFunction<Mono<?>> call) {
    return Flux.range(0, calls).flatMap(call::apply, calls).then();
  }

  @Test
  void parallelNestedCallsTakeTurnsAtEveryDepth() {
    AtomicInteger balance = new AtomicInteger();
    Mono<?> inner = service.mono("a", () -> increment(balance));
    Mono<?> middle = service.mono("a", () -> inParallel(3, i -> inner));
    Mono<?> underAnotherLock = service.mono("b", () -> inParallel(3, i -> inner));

    service.mono("a", () -> inParallel(4, i -> i < 3 ? middle : underAnotherLock)).block();

    assertThat(balance).hasValue(12);
  }

  @Test
  void parallelNestedCallsWithSeveralNamesDoNotDeadlock() {
    AtomicInteger balance = new AtomicInteger();
    Mono<?> onlyA = service.mono("a", () -> increment(balance));
    List<Mono<?>> calls =
        List.of(
            service.mono("b", () -> increment(new AtomicInteger()).then(onlyA)),
            service.flux("a", "b", () -> increment(balance).flux()).then(),
            service.flux("b", "a", () -> increment(balance).flux()).then(),
            service.flux("c", "a", () -> increment(balance).flux()).then());

    service.flux("a", "b", () -> inParallel(12, i -> calls.get(i % 4)).flux()).blockLast();

    assertThat(balance).hasValue(12);
  }

  @Test
  void aLongQueueOfNestedCallsDoesNotOverflowTheStack() {
    AtomicInteger count = new AtomicInteger();
    Sinks.Empty<Object> queued = Sinks.empty();
    Mono<?> call =
        service.mono("a", () -> queued.asMono().doOnSuccess(value -> count.incrementAndGet()));
    Mono<?> open = Mono.fromRunnable(queued::tryEmitEmpty);

    service.mono("a", () -> inParallel(1001, i -> i < 1000 ? call : open)).block();

    assertThat(count).hasValue(1000);
  }

  @Test
  void aNestedCallThatWaitsCanTimeOutOrBeCancelled() throws Exception {
    CompletableFuture<ContextView> inside = new CompletableFuture<>();
    Disposable outer =
        service
            .mono(
                "busy",
                () ->
                    Mono.deferContextual(view -> Mono.never().doFirst(() -> inside.complete(view))))
            .subscribe();
    ContextView context = inside.get();
    Mono<String> record = service.mono("busy", () -> Mono.just("" + OUTCOMES.add("ran")));
    Disposable first = service.mono("busy", Mono::never).contextWrite(context).subscribe();

    record.contextWrite(context).subscribe().dispose();
    CompletableFuture<String> last = record.contextWrite(context).toFuture();

    assertThatThrownBy(service.withShortTimeout().contextWrite(context)::block)
        .isInstanceOf(LockBusyException.class);
    assertThat(service.optional().contextWrite(context).block()).isNull();
    assertThat(OUTCOMES).isEmpty();
    first.dispose();
    last.get();
    assertThat(OUTCOMES).containsExactly("ran");
    assertThat(service.withShortTimeout().repeat(2).contextWrite(context).count().block())
        .isEqualTo(3);
    outer.dispose();
  }

  @Test
  void aBlockingCallInAReactiveMethodReentersTheLock() {
    Supplier<String> twice = () -> service.blocking(() -> service.blocking(() -> "ran"));

    assertThat(service.mono("busy", () -> Mono.just(twice.get() + twice.get())).block())
        .isEqualTo("ranran");
  }

  @Test
  void aReactiveMethodDoesNotReenterTheLockOfABlockingOne() {
    assertThatThrownBy(() -> service.blocking(() -> service.withShortTimeout().block()))
        .isInstanceOf(LockBusyException.class);
  }

  @Test
  void parallelCallsInOneTransactionTakeTurns() {
    AtomicInteger balance = new AtomicInteger();
    Mono<?> inner = service.mono("a", () -> service.transaction(increment(balance)));
    Mono<?> outer = service.mono("a", () -> inParallel(2, i -> inner));
    Mono<?> transaction = service.transaction(inParallel(4, i -> i % 2 == 0 ? inner : outer));

    transaction.block();
    service.mono("a", () -> transaction).block();

    assertThat(balance).hasValue(12);
    assertThat(OUTCOMES).containsExactly("commit", "commit");
  }

  @Test
  void aTurnLastsUntilTheCallersTransactionCompletes() {
    commit = Mono.delay(Duration.ofMillis(5)).doOnNext(tick -> OUTCOMES.add("committed")).then();
    Mono<?> call = service.transaction(service.mono("a", () -> Mono.just(OUTCOMES.add("work"))));

    service.mono("a", () -> inParallel(2, i -> call)).block();

    assertThat(OUTCOMES)
        .containsExactly("work", "commit", "committed", "work", "commit", "committed");
  }

  @Test
  void aCancellationWaitsForTheMethodsOwnCode() throws Exception {
    CompletableFuture<Hold> began = new CompletableFuture<>();
    CompletableFuture<Mono<Object>> returned = new CompletableFuture<>();
    Supplier<Mono<Object>> body =
        () -> {
          began.complete(CurrentLock.hold());
          return returned.join();
        };
    Disposable subscription;
    try (Hold other = locks.acquire("a")) {
      subscription = service.mono("a", body).subscribe();
    }
    Hold hold = began.get();

    subscription.dispose();

    assertThat(hold.isHeld()).isTrue();
    returned.complete(Mono.never());
  }

  /** Like a JDBC call, it ignores an interrupt. */
  private static final class BlockingWork implements Runnable {
    final CompletableFuture<Boolean> began = new CompletableFuture<>();
    final CompletableFuture<Boolean> resumed = new CompletableFuture<>();

    @Override
    public void run() {
      began.complete(true);
      resumed.join();
    }

    Mono<Object> onScheduler() {
      return Mono.fromRunnable(this).subscribeOn(Schedulers.boundedElastic());
    }
  }

  private static Stream<Named<Function<BlockingWork, Mono<?>>>> blockingShapes() {
    return Stream.of(
        named("subscribeOn", BlockingWork::onScheduler),
        named(
            "publishOn",
            work -> Mono.just(1).publishOn(Schedulers.boundedElastic()).doOnNext(_ -> work.run())),
        named("after a delay", work -> Mono.delay(Duration.ofMillis(1)).then(work.onScheduler())),
        named("in a nested method", work -> service.mono("b", work::onScheduler)),
        named(
            "after a nested method",
            work -> service.mono("b", Mono::empty).then(work.onScheduler())));
  }

  @ParameterizedTest
  @MethodSource("blockingShapes")
  void aCancellationWaitsForAScheduledTask(Function<BlockingWork, Mono<?>> shape) throws Exception {
    BlockingWork work = new BlockingWork();
    Disposable call = service.mono("a", () -> shape.apply(work)).subscribe();
    work.began.get();

    call.dispose();

    boolean isFree = isFreeSoon("a");
    work.resumed.complete(true);
    assertThat(isFree).isFalse();
  }

  private static boolean isFreeSoon(String name) throws InterruptedException {
    Optional<Hold> hold =
        locks.tryAcquire(name, LockOptions.defaults().timeout(Duration.ofMillis(200)));

    hold.ifPresent(Hold::close);
    return hold.isPresent();
  }

  @Test
  void aCancellationWaitsForATaskThatARequestBegan() throws Exception {
    BlockingWork work = new BlockingWork();
    CountDownLatch buffered = new CountDownLatch(256);
    Flux<Integer> elements =
        Flux.range(0, 1000)
            .doOnNext(i -> (i == 256 ? work : (Runnable) buffered::countDown).run())
            .subscribeOn(Schedulers.boundedElastic());
    Subscription subscription = abandon(service.flux("a", "b", () -> elements), _ -> {});
    buffered.await();
    subscription.request(Long.MAX_VALUE);
    work.began.get();

    subscription.cancel();

    boolean isFree = isFreeSoon("a");
    work.resumed.complete(true);
    assertThat(isFree).isFalse();
  }

  @Test
  void aCancellationDoesNotWaitForTheSubscribersTasks() throws Exception {
    BlockingWork work = new BlockingWork();
    Disposable call =
        service
            .flux("a", "b", () -> Flux.interval(Duration.ofMillis(10)).onBackpressureDrop())
            .concatMap(_ -> work.onScheduler())
            .subscribe();
    work.began.get();

    call.dispose();

    Apps.await(() -> !isLocked("a"));
    work.resumed.complete(true);
  }

  @Test
  void aCompletionDoesNotWaitForABackgroundTask() {
    BlockingWork work = new BlockingWork();
    Supplier<Flux<Boolean>> body =
        () -> {
          work.onScheduler().subscribe();
          return Flux.just(work.began.join());
        };

    service.flux("a", "b", body).blockLast();
    service.mono("a", () -> body.get().single()).block();

    assertThat(isLocked("a")).isFalse();
    work.resumed.complete(true);
  }

  @Test
  void cancellationsAtAnyMomentLeakAndOverlapNothing() {
    AtomicInteger inside = new AtomicInteger();
    AtomicInteger overlaps = new AtomicInteger();
    Mono<Long> section =
        Mono.using(
            () -> overlaps.addAndGet(inside.getAndIncrement()),
            resource -> Mono.delay(Duration.ofNanos(300_000)),
            resource -> inside.decrementAndGet());
    Random random = new Random(1);

    Disposable previous = () -> {};
    for (int i = 0; i < 500; i++) {
      Disposable next = service.mono("a", () -> section).subscribe();
      LockSupport.parkNanos(random.nextInt(1_000_000));
      previous.dispose();
      previous = next;
    }

    service.mono("a", () -> section).block();
    assertThat(overlaps).hasValue(0);
  }

  @Test
  void aCancellationWaitsForACommit() throws Exception {
    CompletableFuture<Void> committed = new CompletableFuture<>();
    CompletableFuture<Hold> hold = new CompletableFuture<>();
    commit = Mono.fromFuture(committed, true);
    // The commit begins on another thread, after the method has returned.
    Mono<Long> work = service.transaction(Mono.delay(Duration.ofMillis(50)));
    Disposable call =
        service.mono("a", () -> hold.complete(CurrentLock.hold()) ? work : null).subscribe();
    Apps.await(() -> OUTCOMES.contains("commit"));

    call.dispose();

    assertThat(hold.get().isHeld()).isTrue();
    committed.complete(null);
  }

  @Test
  void theCallersTransactionKeepsTheLockAndReentersIt() {
    Mono<Long> call = service.mono("a", ReactiveTest::token);
    commit = Mono.fromRunnable(() -> OUTCOMES.add("locked " + isLocked("a")));

    List<Long> tokens = service.transaction(call.concatWith(call).collectList()).block();

    assertThat(tokens).hasSize(2).containsOnly(tokens.get(0));
    assertThat(OUTCOMES).containsExactly("commit", "locked true");
  }

  @Test
  void aLossBeforeTheCommitRollsBack() {
    Mono<Boolean> revoke = Mono.fromSupplier(locks.getLock("a")::forceUnlock);

    assertThatThrownBy(service.transaction(service.mono("a", Mono::empty).then(revoke))::block)
        .isInstanceOf(LockLostException.class);

    assertThat(OUTCOMES).containsExactly("rollback");
  }
}
