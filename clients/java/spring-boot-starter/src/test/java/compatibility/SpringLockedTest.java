package compatibility;

import static java.time.Duration.ofMinutes;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.LeaseholdAutoConfiguration;
import dev.leasehold.spring.Locked;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.transaction.support.TransactionTemplate;

/** The annotation {@code @Locked}. */
class SpringLockedTest {
  private static final CountDownLatch JOB_RAN = new CountDownLatch(1);

  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Orders orders;
  private static Accounts accounts;

  @Locked("stock")
  @Retention(RetentionPolicy.RUNTIME)
  @interface StockLocked {}

  @EnableScheduling
  @ImportAutoConfiguration({AopAutoConfiguration.class, LeaseholdAutoConfiguration.class})
  static class Orders {
    @Locked(name = "${region}:order:#{#id}", timeout = "0", ttl = "1m", lease = "1h")
    public <T> T pay(long id, Callable<T> work) throws Exception {
      return work.call();
    }

    @Locked("item:#{#p0}")
    public String item(long id) {
      CurrentLock.assertHeld();
      return CurrentLock.hold().name();
    }

    @Locked("item:#{#p0}")
    public String sameItem(long id) {
      return item(id);
    }

    @StockLocked
    public String stock() {
      return CurrentLock.hold().name();
    }

    @Locked(name = "optional", timeout = "0", skipIfBusy = true)
    public void optional(Runnable work) {
      work.run();
    }

    @Locked(name = "leased", lease = "3000ms", interruptOnLoss = true)
    public void sleep() throws InterruptedException {
      Thread.sleep(Long.MAX_VALUE);
    }

    @Locked("later")
    public CompletionStage<String> later(CompletableFuture<String> work) {
      return work;
    }

    @Scheduled(fixedRate = 100)
    @Locked(name = "job", minHold = "1h")
    public void job() {
      JOB_RAN.countDown();
    }
  }

  static class Accounts {
    @Locked(
        names = {"account:#{#from}", "account:#{#to}"},
        timeout = "0")
    public <T> T transfer(long from, long to, Callable<T> work) throws Exception {
      return work.call();
    }
  }

  @BeforeAll
  static void start() {
    app =
        SpringApplication.run(
            new Class<?>[] {Orders.class, Accounts.class},
            new String[] {
              "--region=eu",
              "--leasehold.url=memory:",
              "--leasehold.program=" + System.getenv("LEASEHOLD_PROGRAM"),
              "--leasehold.label=shop",
              "--leasehold.timeout=120",
              "--leasehold.ttl=40s"
            });
    locks = app.getBean("leasehold", Leasehold.class);
    orders = app.getBean(Orders.class);
    accounts = app.getBean(Accounts.class);
    locks.ping(ofMinutes(2));
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @Test
  void aMethodRunsUnderItsLock() throws Exception {
    assertThat(orders.pay(1, () -> locks.inspect("eu:order:1").holders().get(0).label()))
        .isEqualTo("shop");
    assertThat(orders.pay(1, () -> orders.pay(1, () -> "nested"))).isEqualTo("nested");
    assertThat(List.of(orders.item(2), orders.sameItem(2), orders.stock()))
        .containsExactly("item:2", "item:2", "stock");
    assertThatThrownBy(CurrentLock::hold).isInstanceOf(IllegalStateException.class);
  }

  @Test
  void aNestedMethodsReleaseLeavesTheLockHeld() throws Exception {
    Callable<Boolean> nested =
        () -> {
          CurrentLock.hold().release();
          CurrentLock.hold().releaseAsync().get();
          return CurrentLock.hold().isHeld() && locks.tryAcquire("eu:order:6").isEmpty();
        };

    assertThat(orders.pay(6, () -> orders.pay(6, nested))).isTrue();
    assertThat(locks.getLock("eu:order:6").isLocked()).isFalse();
  }

  @Test
  void aNestedMethodLetsItsLockExpire() throws Exception {
    Callable<String> nested =
        () -> {
          CurrentLock.hold().letExpire();
          return "pending";
        };

    assertThat(orders.pay(7, () -> orders.pay(7, nested))).isEqualTo("pending");
    assertThat(locks.tryAcquire("eu:order:7")).isEmpty();
  }

  @Test
  void aMethodRunsUnderSeveralLocks() throws Exception {
    assertThat(accounts.transfer(1, 2, () -> locks.tryAcquire("account:1"))).isEmpty();
    assertThat(accounts.transfer(1, 2, () -> locks.tryAcquire("account:2"))).isEmpty();

    try (Hold other = locks.acquire("account:4")) {
      assertThatThrownBy(() -> accounts.transfer(3, 4, () -> 1))
          .isInstanceOf(LockBusyException.class);
    }
  }

  @Test
  void aBusyLockThrowsOrSkips() throws Exception {
    try (Hold other = locks.acquireAll(List.of("eu:order:3", "optional"), LockOptions.defaults())) {
      assertThatThrownBy(() -> orders.pay(3, () -> 1)).isInstanceOf(LockBusyException.class);
      orders.optional(() -> {
        throw new AssertionError("it ran");
      });
    }
  }

  @Test
  void aLossIsThrownOrInterrupts() {
    assertThatThrownBy(() -> orders.pay(4, locks.getLock("eu:order:4")::forceUnlock))
        .isInstanceOf(LockLostException.class);
    assertThatThrownBy(orders::sleep).isInstanceOf(InterruptedException.class);
  }

  @Test
  void aLockLastsUntilTheFutureOrTheTransactionCompletes() throws Exception {
    CompletableFuture<String> work = new CompletableFuture<>();
    CompletionStage<String> result = orders.later(work);
    assertThat(locks.tryAcquire("later")).isEmpty();
    work.complete("done");
    assertThat(result.toCompletableFuture().get()).isEqualTo("done");
    assertThat(locks.getLock("later").isLocked()).isFalse();

    new TransactionTemplate(
            new DataSourceTransactionManager(new DriverManagerDataSource("jdbc:h2:mem:")))
        .executeWithoutResult(status -> assertThat(locks.tryAcquire(orders.item(5))).isEmpty());
    assertThat(locks.getLock("item:5").isLocked()).isFalse();
  }

  @Test
  void aScheduledJobLeavesItsLockInCooldown() throws Exception {
    JOB_RAN.await();

    assertThat(locks.tryAcquire("job")).isEmpty();
  }
}
