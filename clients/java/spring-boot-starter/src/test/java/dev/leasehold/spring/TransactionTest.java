package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Leasehold;
import dev.leasehold.LockListener;
import dev.leasehold.LockLostException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.core.Ordered;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

class TransactionTest {
  private static ConfigurableApplicationContext app;
  private static Leasehold locks;
  private static Account account;
  private static JdbcTemplate database;
  private static TransactionTemplate transactions;

  static class Account {
    @Transactional
    @Locked("account")
    public void transactional(Runnable body) {
      body.run();
    }

    @Locked("account")
    public void plain(Runnable body) {
      body.run();
    }

    @Locked("account")
    public CompletableFuture<String> future() {
      return CompletableFuture.completedFuture("done");
    }
  }

  @Import(Account.class)
  @EnableTransactionManagement(order = Ordered.HIGHEST_PRECEDENCE, proxyTargetClass = true)
  static class TransactionsFirst {}

  @BeforeAll
  static void start() {
    app = Apps.full(Account.class);
    locks = app.getBean(Leasehold.class);
    account = app.getBean(Account.class);
    database = app.getBean(JdbcTemplate.class);
    transactions = app.getBean(TransactionTemplate.class);
    database.execute("create table account as select 0 as balance");
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @BeforeEach
  void reset() {
    database.update("update account set balance = 0");
  }

  @Test
  void theLockSurroundsTheTransaction() {
    assertThat(events(app)).containsExactly("lock outside", "commit", "release");
  }

  @Test
  void theLockSurroundsTheTransactionWhateverItsOrder() {
    try (ConfigurableApplicationContext reordered = Apps.full(TransactionsFirst.class)) {
      assertThat(events(reordered)).containsExactly("lock outside", "commit", "release");
    }
  }

  private static List<String> events(ConfigurableApplicationContext context) {
    List<String> events = new CopyOnWriteArrayList<>();
    LockListener listener =
        new LockListener() {
          @Override
          public void onAttempt(String name) {
            events.add(TransactionGuard.isActive() ? "lock inside" : "lock outside");
          }

          @Override
          public void onReleased(String name, Duration held) {
            events.add("release");
          }
        };
    TransactionSynchronization onCommit =
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            events.add("commit");
          }
        };
    context.getBean(Leasehold.class).addListener(listener);
    context
        .getBean(Account.class)
        .transactional(() -> TransactionSynchronizationManager.registerSynchronization(onCommit));
    context.getBean(Leasehold.class).removeListener(listener);
    return events;
  }

  @Test
  void noUpdateIsLostWhereverTheTransactionBegins() throws Exception {
    Callable<Void> deposits =
        () -> {
          for (int i = 0; i < 10; i++) {
            account.transactional(TransactionTest::deposit);
            account.plain(() -> inTransaction(TransactionTest::deposit));
            inTransaction(() -> account.plain(TransactionTest::deposit));
          }
          return null;
        };
    ExecutorService threads = Executors.newCachedThreadPool();

    for (Future<Void> thread : threads.invokeAll(Collections.nCopies(4, deposits))) {
      thread.get();
    }

    threads.shutdown();
    assertThat(balance()).isEqualTo(120);
  }

  @Test
  void aCallersTransactionKeepsTheLockUntilItCommitsOrRollsBack() throws Exception {
    for (boolean rollBack : List.of(false, true)) {
      for (Runnable call :
          List.<Runnable>of(() -> account.plain(() -> {}), () -> account.future().join())) {
        transactions.executeWithoutResult(status -> {
          call.run();
          assertThat(locks.tryAcquire("account")).isEmpty();
          if (rollBack) {
            status.setRollbackOnly();
          }
        });
        Apps.await(() -> !locks.getLock("account").isLocked());
      }
    }
  }

  @Test
  void aTransactionRollsBackIfItsLockWasLostWhereverItBegan() {
    Runnable depositAndLose =
        () -> {
          deposit();
          revoke();
        };
    Runnable loseAfterTheMethod =
        () -> {
          account.plain(TransactionTest::deposit);
          revoke();
        };
    List<Runnable> calls =
        List.of(
            () -> account.transactional(depositAndLose),
            () -> account.plain(() -> inTransaction(depositAndLose)),
            () -> inTransaction(() -> account.plain(depositAndLose)),
            () -> inTransaction(loseAfterTheMethod));

    for (Runnable call : calls) {
      assertThatThrownBy(call::run).isInstanceOf(LockLostException.class);
      assertThat(balance()).isZero();
      assertThat(locks.getLock("account").currentHold()).isEmpty();
    }
  }

  private static void inTransaction(Runnable body) {
    transactions.executeWithoutResult(status -> body.run());
  }

  private static void revoke() {
    locks.getLock("account").forceUnlock();
  }

  private static void deposit() {
    database.update("update account set balance = ?", balance() + 1);
  }

  private static int balance() {
    return database.queryForObject("select balance from account", Integer.class);
  }
}
