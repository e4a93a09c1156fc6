package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.spring.SelfCalls.SelfCall;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.function.Consumer;
import java.util.function.Function;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.transaction.support.TransactionTemplate;
import reactor.core.publisher.Mono;

/** Which calls on {@code this} the check at start-up rejects. */
class SelfCallsTest {
  private static ConfigurableApplicationContext app;

  static class Account {
    @Locked("account:#{#id}")
    public void credit(long id, double amount) {}
  }

  static class OtherArgument extends Account {
    @Locked("account:#{#id}")
    public void transfer(long id, long to) {
      credit(to, 1);
    }
  }

  static class ChangedInALoop extends Account {
    @Locked("account:#{#id}")
    public void transfer(long id) {
      for (int i = 0; i < 2; i++) {
        credit(id, 1);
        id++;
      }
    }
  }

  static class ChangedBeforeAFailure extends Account {
    @Locked("account:#{#id}")
    public void transfer(long id, String to) {
      try {
        id = 0;
        Long.parseLong(to);
      } catch (NumberFormatException e) {
        credit(id, 1);
      }
    }
  }

  static class OtherArgumentInALambda extends Account {
    @Locked("account:#{#id}")
    public void transfer(long id, List<Long> all) {
      all.forEach(each -> credit(each, id));
    }
  }

  static class AnonymousClass extends Account {
    public void run() {
      new Runnable() {
        @Override
        public void run() {
          credit(2, 1);
        }
      }.run();
    }
  }

  static class InnerClass extends Account {
    class Outer {
      class Inner {
        Runnable task() {
          return () -> credit(2, 1);
        }
      }
    }
  }

  abstract static class Handler<T> {
    public void accept(T message) {
      handle(message);
    }

    public abstract void handle(T message);
  }

  static class GenericBase extends Handler<Long> {
    @Override
    @Locked("account:#{#id}")
    public void handle(Long id) {}
  }

  interface Crediting {
    void credit(long id, double amount);

    default void tip(long id) {
      credit(id, 1);
    }
  }

  static class DefaultMethod extends Account implements Crediting {}

  static class ThroughSuper extends Account {
    public void tip(long id) {
      super.credit(id, 1);
    }
  }

  static class BesideAnotherInstance extends Account {
    public void both(BesideAnotherInstance other) {
      Account self = this;
      other.credit(1, 1);
      self.credit(2, 1);
    }
  }

  static class OneOfTwoNames extends Account {
    @Locked(names = {"account:#{#id}", "audit"})
    public void audit(long id) {}

    @Locked("account:#{#id}")
    public void caller(long id) {
      audit(id);
    }
  }

  static class SameArgument extends Account {
    private long total;

    @Locked(names = {"audit", "account:#{#id}"})
    public void boxed(String note, Long id, long[] cents, int shift) {
      Long same = id;
      for (int i = 0; i < cents.length; i++) {
        switch (note) {
          case "a" -> credit(same, (total += cents[i]++ << shift) * -0.5f);
          default -> credit(id, i > 2 ? (double) cents[i] / 3 : note.length() % 2);
        }
      }
    }

    @Locked("account:#{#id}")
    public void captured(List<Double> amounts, long id) {
      amounts.forEach(amount -> credit(id, amount));
      new Runnable() {
        @Override
        public void run() {
          credit(id, 1);
        }
      }.run();
    }

    @Override
    public void credit(long id, double amount) {
      super.credit(id, amount);
    }
  }

  static class OtherReceiver extends Account {
    private OtherReceiver proxy;

    public void run(OtherReceiver other) {
      other.credit(1, 1);
      (proxy != null ? proxy : this).credit(2, 1);
    }
  }

  static class LibraryInterface implements Function<Long, Long> {
    @Override
    @Locked("account:#{#id}")
    public Long apply(Long id) {
      return id;
    }
  }

  static class InAFuture extends Account {
    @Locked("account:#{#id}")
    public void place(long id) {
      CompletableFuture.runAsync(() -> credit(id, 1));
    }
  }

  static class InANestedLambda extends Account {
    @Locked("account:#{#id}")
    public void place(long id, List<Double> amounts, Executor pool) {
      amounts.forEach(amount -> pool.execute(() -> credit(id, amount)));
    }
  }

  static class InAThread extends Account {
    @Locked("account:#{#id}")
    public void place(long id) {
      new Thread(() -> credit(id, 1)).start();
    }
  }

  static class InAnAnonymousTask extends Account {
    @Locked("account:#{#id}")
    public void place(long id, Executor pool) {
      pool.execute(
          new Runnable() {
            @Override
            public void run() {
              credit(id, 1);
            }
          });
    }
  }

  static class InASubscription extends Account {
    @Locked("account:#{#id}")
    public void place(long id) {
      Mono.delay(Duration.ZERO).doOnNext(amount -> credit(id, amount)).subscribe();
    }
  }

  static class InAMethodReference {
    @Locked("audit")
    public void audit() {}

    @Locked("audit")
    public void place(ExecutorService pool) {
      pool.submit(this::audit);
    }
  }

  static class BeforeTheRelease extends Account {
    @Locked("account:#{#id}")
    public void each(long id, List<Double> amounts) {
      amounts.stream().filter(it -> it > 0).forEach(it -> credit(id, it));
    }

    @Locked("account:#{#id}")
    public void optional(long id, Optional<Double> amount) {
      amount.ifPresent(it -> credit(id, it));
    }

    @Locked("account:#{#id}")
    public void transaction(long id, TransactionTemplate template) {
      template.executeWithoutResult(status -> credit(id, 1));
    }

    @Locked("account:#{#id}")
    public void joined(long id) {
      CompletableFuture.runAsync(() -> credit(id, 1)).thenRun(() -> credit(id, 2)).join();
    }

    @Locked("account:#{#id}")
    public void submitted(long id, ExecutorService pool) throws Exception {
      pool.submit(
              new Runnable() {
                @Override
                public void run() {
                  credit(id, 1);
                }
              })
          .get();
    }

    @Locked("account:#{#id}")
    public CompletableFuture<Void> future(long id) {
      return CompletableFuture.runAsync(() -> credit(id, 1));
    }

    @Locked("account:#{#id}")
    public Mono<Void> mono(long id) {
      return Mono.just(1).flatMap(it -> Mono.fromRunnable(() -> credit(id, it))).then();
    }
  }

  static class PerhapsBeforeTheRelease extends Account {
    @Locked("account:#{#id}")
    public void helper(long id, Consumer<Runnable> retry) {
      retry.accept(() -> credit(id, 1));
    }

    @Locked("account:#{#id}")
    public void collected(long id, List<CompletableFuture<Void>> all) {
      all.add(CompletableFuture.runAsync(() -> credit(id, 1)));
    }

    @Locked("account:#{#id}")
    public void latch(long id, Executor pool, CountDownLatch done) throws Exception {
      pool.execute(() -> credit(id, 1));
      done.await();
    }
  }

  @ParameterizedTest
  @ValueSource(
      classes = {
        InAFuture.class,
        InANestedLambda.class,
        InAThread.class,
        InAnAnonymousTask.class,
        InASubscription.class,
        InAMethodReference.class
      })
  void aCallInATaskThatOutlivesTheLockIsRejected(Class<?> bean) {
    assertThatThrownBy(() -> verify(bean)).hasMessageContaining("after the lock is released");
  }

  @Test
  void aTaskThatMayEndBeforeTheReleaseIsAcceptedWithAWarningUnlessThatIsCertain() {
    verify(BeforeTheRelease.class);
    verify(PerhapsBeforeTheRelease.class);

    assertThat(timings(BeforeTheRelease.class)).hasSize(8).containsOnly(Timing.DURING);
    assertThat(timings(SameArgument.class)).containsOnly(Timing.DURING);
    assertThat(timings(PerhapsBeforeTheRelease.class)).hasSize(3).containsOnly(Timing.UNKNOWN);
  }

  private static List<Timing> timings(Class<?> bean) {
    return SelfCalls.of(bean).stream()
        .filter(call -> call.callee().startsWith("credit"))
        .map(SelfCall::timing)
        .toList();
  }

  @BeforeAll
  static void start() {
    app = Apps.minimal(Account.class);
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  /** Repeats the check of the start-up with one more bean. */
  private static void verify(Class<?> bean) {
    BeanDefinitionRegistry beans = (BeanDefinitionRegistry) app.getBeanFactory();
    beans.registerBeanDefinition("candidate", new RootBeanDefinition(bean));
    try {
      app.getBean(LockedVerifier.class).afterSingletonsInstantiated();
    } finally {
      beans.removeBeanDefinition("candidate");
    }
  }

  @ParameterizedTest
  @ValueSource(
      classes = {
        OtherArgument.class,
        ChangedInALoop.class,
        ChangedBeforeAFailure.class,
        OtherArgumentInALambda.class,
        AnonymousClass.class,
        InnerClass.class,
        GenericBase.class,
        DefaultMethod.class,
        ThroughSuper.class,
        BesideAnotherInstance.class,
        OneOfTwoNames.class
      })
  void aCallThatMayLackTheLockIsRejected(Class<?> bean) {
    assertThatThrownBy(() -> verify(bean)).hasMessageContaining("calls it on `this`");
  }

  @ParameterizedTest
  @ValueSource(classes = {SameArgument.class, OtherReceiver.class, LibraryInterface.class})
  void aCallThatHasTheLockOrAProxyIsAccepted(Class<?> bean) {
    assertThatCode(() -> verify(bean)).doesNotThrowAnyException();
  }
}
