package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.fail;

import com.zaxxer.hikari.HikariDataSource;
import dev.leasehold.Fence;
import dev.leasehold.FenceTable;
import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.LockListener;
import dev.leasehold.LockLostException;
import dev.leasehold.LossReason;
import dev.leasehold.spring.CurrentLock;
import dev.leasehold.testkit.RedisServer;
import java.sql.Connection;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.AfterParameterizedClassInvocation;
import org.junit.jupiter.params.BeforeParameterizedClassInvocation;
import org.junit.jupiter.params.Parameter;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Fenced methods in every kind of transaction, on each database. */
@ParameterizedClass
@MethodSource("databases")
class FenceTest {
  private static RedisServer redis;
  private static App app;
  private static JdbcTemplate sql;
  private static Scopes scopes;
  private static AtomicInteger statements;

  @Parameter Database database;

  static Stream<Database> databases() {
    boolean usesServers = Boolean.parseBoolean(System.getProperty("database.servers", "true"));
    return usesServers ? Stream.of(Database.values()) : Stream.of(Database.H2);
  }

  @BeforeParameterizedClassInvocation
  static void start(Database database) throws Exception {
    redis = RedisServer.start();
    app = Pool.start(database.create(), redis.url() + "?recovery=off", Scopes.class);
    sql = app.bean(JdbcTemplate.class);
    scopes = app.bean(Scopes.class);
    statements = app.bean(Pool.class).fenceStatements;

    sql.execute("create table ledger (cents int)");
  }

  @AfterParameterizedClassInvocation
  static void stop() {
    app.close();
    redis.close();
  }

  @BeforeEach
  void reset() {
    sql.execute("delete from ledger");
    sql.execute("delete from leasehold_fence");
    statements.set(0);
    app.log().list.clear();
  }

  @AfterEach
  void nothingLeaks() {
    assertThat(app.bean(HikariDataSource.class).getHikariPoolMXBean().getActiveConnections())
        .isZero();
    assertThat(App.isHeld(app.bean(Leasehold.class), "a")).isFalse();
  }

  private void pay() {
    sql.update("insert into ledger values (1)");
  }

  private int payments() {
    return sql.queryForObject("select count(*) from ledger", Integer.class);
  }

  private long storedToken(String name) {
    return sql.queryForObject(
        "select token from leasehold_fence where resource = ?", Long.class, name);
  }

  private void recordNewerHolder(String name) {
    sql.update("insert into leasehold_fence values (?, ?, '')", name, Long.MAX_VALUE);
  }

  private static void assertStale(ThrowingCallable call) {
    assertThatThrownBy(call)
        .hasMessageContaining("Resetting fences")
        .isInstanceOfSatisfying(
            LockLostException.class, lost -> assertThat(lost.reason()).isEqualTo(LossReason.STALE));
  }

  private static void assertRejected(String reason, Consumer<Runnable> call) {
    assertThatIllegalStateException()
        .isThrownBy(() -> call.accept(() -> fail("the body ran")))
        .withMessageContaining(reason);
  }

  @Test
  void eachLockIsFencedWithItsOwnTokenBeforeTheBody() {
    scopes.fencedSet(() ->
        assertThat(CurrentLock.hold().tokens())
            .isEqualTo(Map.of("a", storedToken("a"), "b", storedToken("b"))));
  }

  @Test
  void aStaleHolderRollsBack() {
    recordNewerHolder("b");

    assertStale(() -> scopes.fencedSet(() -> fail("the body ran")));

    assertThat(sql.queryForList("select token from leasehold_fence")).hasSize(1);
  }

  @Test
  void aCallerThatCatchesTheRejectionCannotCommit() {
    recordNewerHolder("a");

    assertStale(() ->
        scopes.unfenced(() -> {
          pay();
          assertStale(() -> scopes.fencedWithoutTransaction(this::pay));
        }));

    assertThat(payments()).isZero();
  }

  @Test
  void tokensAreComparedExactly() throws Exception {
    long large = (1L << 60) + 1;

    try (Connection connection = sql.getDataSource().getConnection()) {
      connection.setAutoCommit(false);
      FenceTable.write(connection, List.of(new Fence("a", large - 1, "1")));
      FenceTable.write(connection, List.of(new Fence("a", large, "2"), new Fence("a", large, "2")));
      connection.commit();

      for (Fence stale : List.of(new Fence("a", large - 1, "2"), new Fence("a", large, "3"))) {
        assertStale(() -> FenceTable.write(connection, List.of(stale)));
        connection.rollback();
      }
    }

    assertThat(storedToken("a")).isEqualTo(large);
  }

  private void payAndLoseTheLockAfterTheCommit() {
    pay();
    app.context().publishEvent((Runnable) redis::flush);
  }

  @Test
  void aLossAfterTheCommitIsLoggedAndCountedButNotThrown() throws Exception {
    CountDownLatch losses = new CountDownLatch(2);
    app.bean(Leasehold.class)
        .addListener(
            new LockListener() {
              @Override
              public void onLost(String name, LossReason reason, Duration held) {
                losses.countDown();
              }
            });

    scopes.fenced(this::payAndLoseTheLockAfterTheCommit);
    scopes.inTransaction(
        () -> scopes.fencedInNewTransaction(this::payAndLoseTheLockAfterTheCommit));

    assertThat(payments()).isEqualTo(2);
    assertThat(app.warnings())
        .hasSize(2)
        .allMatch(warning -> warning.contains("since it is fenced"));
    assertThat(losses.await(1, TimeUnit.MINUTES)).isTrue();
  }

  @Test
  void withoutAFenceALossIsStillThrown() {
    assertThatThrownBy(() -> scopes.unfenced(this::payAndLoseTheLockAfterTheCommit))
        .isInstanceOf(LockLostException.class);

    assertThat(statements).hasValue(0);
  }

  @Test
  void reentryCostsNoSecondStatement() {
    scopes.fenced(() -> {
      scopes.fenced(this::pay);
      scopes.fencedAtSavepoint(this::pay);
      scopes.fencedWithoutTransaction(this::pay);
    });

    assertThat(payments()).isEqualTo(3);
    assertThat(statements).hasValue(1);
  }

  @Test
  void aFenceThatWasRolledBackIsRepeated() {
    scopes.unfenced(() -> {
      assertThatThrownBy(() -> scopes.fencedAtSavepoint(() -> fail("declined")))
          .hasMessage("declined");

      scopes.fenced(() -> assertThat(storedToken("a")).isEqualTo(CurrentLock.hold().token()));
    });
  }

  @Test
  void aNewTransactionNeverWaitsForItsCallersRow() {
    scopes.fenced(() -> {
      assertRejected("wait for itself", scopes::fencedInNewTransaction);
      scopes.suspended(() -> assertRejected("wait for itself", scopes::fenced));

      scopes.fenced(this::pay);
    });

    assertThat(payments()).isEqualTo(1);
  }

  @Test
  void aNewTransactionWorksInsideAnUnfencedOne() {
    scopes.inTransaction(() -> scopes.fencedInNewTransaction(this::pay));
    scopes.unfenced(() -> scopes.fencedInNewTransaction(this::pay));

    assertThat(payments()).isEqualTo(2);
    assertThat(statements).hasValue(2);
  }

  @Test
  void aNewTransactionReleasesItsLockBeforeTheCallersEnds() {
    scopes.inTransaction(() -> {
      scopes.fencedInNewTransaction(this::pay);

      assertThat(App.isHeld(app.bean(Leasehold.class), "a")).isFalse();
    });
  }

  @Test
  void afterTheCommitOnlyANewTransactionCanFence() {
    Runnable followUp =
        () -> {
          assertRejected("transaction", scopes::fenced);
          scopes.fencedInNewTransaction(this::pay);
        };
    TransactionSynchronization callback =
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            followUp.run();
          }
        };

    scopes.fenced(() -> app.context().publishEvent(followUp));
    scopes.fenced(() -> TransactionSynchronizationManager.registerSynchronization(callback));

    assertThat(payments()).isEqualTo(2);
    assertThat(statements).hasValue(4);
  }

  @Test
  void anUnsuitableTransactionFailsBeforeTheBody() {
    assertRejected("add @Transactional", scopes::fencedWithoutTransaction);
    assertRejected("read-only", scopes::fencedReadOnly);
    assertRejected("began under its lock", work -> scopes.inTransaction(() -> scopes.fenced(work)));
    assertRejected(
        "began under its lock", work -> scopes.inTransaction(() -> scopes.fencedAtSavepoint(work)));
    assertRejected("began under its lock", work -> scopes.fenced(() -> scopes.fencedSet(work)));
  }

  @Test
  void aStreamIsReadInsideTheTransaction() {
    Stream<Boolean> lazy =
        Stream.generate(TransactionSynchronizationManager::isActualTransactionActive).limit(1);

    Stream<?> result = (Stream<?>) scopes.fencedResult(() -> lazy);

    assertThat(result.toArray()).containsExactly(true);
  }

  @Test
  void anUndeclaredFutureRollsBack() {
    assertThatIllegalStateException()
        .isThrownBy(
            () -> scopes.fencedResult(() -> CompletableFuture.runAsync(this::pay, Runnable::run)))
        .withMessageContaining("future result");

    assertThat(payments()).isZero();
  }

  @Test
  void aMultiLockFencesAPlainConnection() throws Exception {
    Leasehold locks = app.bean(Leasehold.class);
    LeaseLock both = locks.getMultiLock(locks.getLock("b"), locks.getLock("a"));
    both.lock();

    try (Connection connection = sql.getDataSource().getConnection()) {
      assertThatThrownBy(() -> both.fence(connection)).hasMessageContaining("setAutoCommit(false)");

      connection.setAutoCommit(false);
      both.fence(connection);
      connection.commit();

      assertThat(storedToken("a")).isEqualTo(locks.getLock("a").getToken());
      assertThat(storedToken("b")).isEqualTo(locks.getLock("b").getToken());
    } finally {
      both.unlock();
    }
  }
}
