package shop;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.ibatis.annotations.Select;
import org.apache.ibatis.annotations.Update;
import org.apache.ibatis.cursor.Cursor;
import org.apache.ibatis.executor.Executor;
import org.apache.ibatis.plugin.Interceptor;
import org.apache.ibatis.plugin.Intercepts;
import org.apache.ibatis.plugin.Invocation;
import org.apache.ibatis.plugin.Signature;
import org.apache.ibatis.session.ExecutorType;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** A mutex that is taken by hand stays until the end of a transaction in which it has written. */
class ManualLockTest {
  private static App app;
  private static JdbcTemplate sql;
  private static Scopes scopes;
  private static Leasehold locks;
  private static ManualLock lock;

  interface Items {
    @Select("select sold from item")
    long sold();

    @Select("select x from system_range(1, 5)")
    Cursor<Long> numbers();

    @Update("update item set sold = #{sold}")
    void setSold(long sold);
  }

  /** Makes MyBatis wrap its executor in a proxy. */
  @Intercepts(
      @Signature(
          type = Executor.class,
          method = "flushStatements",
          args = {}))
  static class Plugin implements Interceptor {
    @Override
    public Object intercept(Invocation call) throws Throwable {
      return call.proceed();
    }
  }

  @BeforeAll
  static void start() throws Exception {
    app = Pool.start(Database.H2.create(), "memory:", Scopes.class);
    sql = app.bean(JdbcTemplate.class);
    scopes = app.bean(Scopes.class);
    locks = app.bean(Leasehold.class);
    lock = new ManualLock(app);

    sql.execute("create table item as select 0 as sold");
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @BeforeEach
  void reset() {
    sql.execute("update item set sold = 0");
  }

  private static long sold() {
    return sql.queryForObject("select sold from item", Long.class);
  }

  private static void sell() {
    sql.update("update item set sold = ?", sold() + 1);
  }

  private static void inTransaction(Executable work) {
    scopes.inTransaction(() -> {
      try {
        work.execute();
      } catch (RuntimeException | Error e) {
        throw e;
      } catch (Throwable e) {
        throw new AssertionError(e);
      }
    });
  }

  private static void inNewTransaction(Runnable work) {
    var template = new TransactionTemplate(app.bean(PlatformTransactionManager.class));
    template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
    template.executeWithoutResult(_ -> work.run());
  }

  private static Items mapper(ExecutorType type) throws Exception {
    SqlSessionFactoryBean builder = new SqlSessionFactoryBean();
    builder.setDataSource(sql.getDataSource());
    builder.setPlugins(new Plugin());
    builder.getObject().getConfiguration().addMapper(Items.class);
    return new SqlSessionTemplate(builder.getObject(), type).getMapper(Items.class);
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "update item set sold = 1",
        "/* select */ DELETE FROM item WHERE sold < 0",
        "select * from final table (update item set sold = 1)"
      })
  void aWriteKeepsTheLock(String statement) {
    assertThat(lock.isKeptAfter(() -> sql.execute(statement))).isTrue();
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "select sold from item for update",
        "/* update */ (SELECT '; delete it' FROM item)",
        "with sales as (select sold from item) select * from sales"
      })
  void aReadDoesNotKeepTheLock(String statement) {
    assertThat(lock.isKeptAfter(() -> sql.execute(statement))).isFalse();
  }

  @Test
  void writesOutsideOfTheSectionDoNotKeepTheLock() {
    assertThat(lock.isKeptAfter(ManualLockTest::sell, () -> {})).isFalse();
    assertThat(lock.isKeptAfter(() -> inNewTransaction(ManualLockTest::sell))).isFalse();
  }

  @Test
  void withLockAndAHoldAreKeptToo() {
    inTransaction(() -> {
      locks.withLock("a", LockOptions.defaults(), _ -> sql.update("update item set sold = 1"));
      try (Hold _ = locks.acquire("b")) {
        sell();
      }
      Hold hold = locks.acquire("c");
      sell();
      hold.releaseAsync().join();

      assertThat(List.of("a", "b", "c")).allMatch(App::isHeld);
    });

    assertThat(List.of("a", "b", "c")).noneMatch(App::isHeld);
  }

  @Test
  void aPermitOrAReadLockIsNotKept() {
    inTransaction(() -> {
      for (LockOptions kind :
          List.of(LockOptions.defaults().permits(1, 2), LockOptions.defaults().read())) {
        locks.withLock("shared", kind, _ -> sql.update("update item set sold = 1"));
        assertThat(locks.inspect("shared").holders()).isEmpty();
      }
    });
  }

  @Test
  void aRollbackReleasesTheLock() {
    assertThatThrownBy(() ->
            inTransaction(() -> {
              lock.around(ManualLockTest::sell);
              throw new ArithmeticException();
            }))
        .isInstanceOf(ArithmeticException.class);

    assertThat(App.isHeld("a")).isFalse();
  }

  @Test
  void laterAcquiresOfTheThreadReuseTheHold() {
    LeaseLock mutex = locks.getLock("a");

    inTransaction(() -> {
      mutex.lock();
      long token = mutex.getToken();
      sell();
      mutex.unlock();
      assertThat(mutex.isHeldByCurrentThread()).isFalse();

      assertThat(locks.withLock("a", LockOptions.defaults(), Hold::token)).isEqualTo(token);
      inNewTransaction(() -> lock.around(() -> {}));
      scopes.unfenced(ManualLockTest::sell);
      lock.around(ManualLockTest::sell);
      assertThat(locks.inspect("a").holders().getFirst().token()).isEqualTo(token);
    });

    assertThat(sold()).isEqualTo(3);
    assertThat(App.isHeld("a")).isFalse();
  }

  @Test
  void aSecondCloseLeavesTheNextSectionAlone() throws Exception {
    CompletableFuture<Hold> next = new CompletableFuture<>();

    inTransaction(() -> {
      Hold first = locks.acquire("a");
      sell();
      first.close();
      next.complete(locks.acquire("a"));
      first.close();

      assertThat(first.isHeld()).isFalse();
    });

    assertThat(App.isHeld("a")).isTrue();
    next.get().close();
    assertThat(App.isHeld("a")).isFalse();
  }

  @Test
  void aReusedHoldOutlastsTheCommitUntilItsUnlock() {
    LeaseLock mutex = locks.getLock("a");

    inTransaction(() -> {
      lock.around(ManualLockTest::sell);
      mutex.lock();
    });

    assertThat(App.isHeld("a")).isTrue();
    mutex.unlock();
    assertThat(App.isHeld("a")).isFalse();
  }

  @Test
  void anUnlockAfterTheCompletionReleasesTheLock() {
    LeaseLock mutex = locks.getLock("a");

    inTransaction(() -> {
      mutex.lock();
      sell();
      TransactionSynchronizationManager.registerSynchronization(
          new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
              mutex.unlock();
            }
          });
    });

    assertThat(App.isHeld("a")).isFalse();
  }

  @Test
  void aKeptHoldObservesItsCooldown() {
    LockOptions once = LockOptions.defaults().minHold(Duration.ofMinutes(10));
    LockOptions brief = LockOptions.defaults().minHold(Duration.ofMillis(200));

    inTransaction(() -> {
      locks.withLock("once", once, _ -> sql.update("update item set sold = 1"));
      assertThat(locks.tryAcquire("once")).isEmpty();

      long began = System.nanoTime();
      locks.withLock("brief", brief, _ -> sql.update("update item set sold = 1"));
      locks.acquire("brief").close();
      assertThat(Duration.ofNanos(System.nanoTime() - began)).isGreaterThan(Duration.ofMillis(199));
    });
  }

  @Test
  void aKeptHoldIsNotReenteredAfterLetExpire() {
    LeaseLock mutex = locks.getLock("mail");

    inTransaction(() -> {
      mutex.lock(600, SECONDS);
      sell();
      mutex.currentHold().orElseThrow().letExpire();

      assertThat(mutex.isHeldByCurrentThread()).isFalse();
      assertThat(mutex.tryLock()).isFalse();
    });
  }

  @Test
  void aClosedHandleCannotChangeTheKeptHold() {
    Duration minute = Duration.ofMinutes(1);

    inTransaction(() -> {
      Hold hold = locks.acquire("a");
      sell();
      hold.close();

      assertThatThrownBy(() -> hold.extend(minute)).isInstanceOf(LockLostException.class);
      assertThatThrownBy(() -> hold.setMinHold(minute)).isInstanceOf(LockLostException.class);
      assertThatThrownBy(hold::letExpireOnRelease).isInstanceOf(LockLostException.class);
    });
  }

  @Test
  void aLeaseLimitsEachSectionButNotTheCommit() {
    LeaseLock mutex = locks.getLock("a");

    inTransaction(() -> {
      mutex.lock(4, SECONDS);
      sell();
      mutex.unlock();
      Thread.sleep(4200);

      mutex.lock(600, SECONDS);
      assertThat(mutex.remainTimeToLive()).isBetween(60_000L, 600_000L);
      mutex.unlock();
    });
  }

  @Test
  void aLossBeforeTheCommitRollsBack() {
    assertThatThrownBy(() ->
            inTransaction(() -> {
              lock.around(ManualLockTest::sell);
              locks.getLock("a").forceUnlock();
            }))
        .isInstanceOf(LockLostException.class);

    assertThat(sold()).isZero();
  }

  @Test
  void aLossAfterASectionWithoutWritesDoesNotRollBack() {
    inTransaction(() -> {
      lock.around(ManualLockTest::sold);
      locks.getLock("a").forceUnlock();
      sell();
    });

    assertThat(sold()).isEqualTo(1);
  }

  @Test
  void aHoldThatHasWrittenCanBeDetached() throws Exception {
    CompletableFuture<String> ticket = new CompletableFuture<>();

    inTransaction(() -> {
      Hold hold = locks.acquire("a");
      sell();
      ticket.complete(hold.detach(Duration.ofMinutes(1)));
    });

    assertThat(sold()).isEqualTo(1);
    locks.resume(ticket.get()).close();
  }

  @Test
  void mybatisForgetsWhatItReadBeforeTheLock() throws Exception {
    Items items = mapper(ExecutorType.SIMPLE);
    Runnable sale = () -> items.setSold(items.sold() + 1);

    for (Runnable locked :
        List.<Runnable>of(() -> scopes.unfenced(sale), () -> lock.around(sale))) {
      inTransaction(() -> {
        items.sold();
        CompletableFuture.runAsync(() -> scopes.unfenced(sale)).join();
        locked.run();
      });
    }

    assertThat(sold()).isEqualTo(4);
  }

  @Test
  void onlyAWriteOfMybatisKeepsTheLock() throws Exception {
    Items items = mapper(ExecutorType.SIMPLE);
    Items reusing = mapper(ExecutorType.REUSE);
    Items batch = mapper(ExecutorType.BATCH);

    assertThat(lock.isKeptAfter(items::sold, items::sold)).isFalse();
    assertThat(lock.isKeptAfter(items::sold, () -> items.setSold(1))).isTrue();
    assertThat(lock.isKeptAfter(() -> items.setSold(2))).isTrue();
    assertThat(lock.isKeptAfter(() -> reusing.setSold(2), () -> reusing.setSold(3))).isTrue();
    assertThat(lock.isKeptAfter(() -> batch.setSold(3), () -> batch.setSold(4))).isTrue();
    assertThat(sold()).isEqualTo(4);
  }

  @ParameterizedTest
  @EnumSource
  void aCursorOfMybatisOutlastsALock(ExecutorType type) throws Exception {
    Items items = mapper(type);

    inTransaction(
        () -> items.numbers().forEach(number -> lock.around(() -> items.setSold(number))));

    assertThat(sold()).isEqualTo(5);
  }
}
