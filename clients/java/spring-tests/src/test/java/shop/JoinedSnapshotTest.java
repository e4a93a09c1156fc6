package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.catchThrowable;

import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.spring.Locked;
import java.sql.Connection;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.ibatis.annotations.Select;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** At REPEATABLE READ, a method that joins fails only if it can read data from before its lock. */
@Tag("servers")
class JoinedSnapshotTest {
  private static App app;
  private static JdbcTemplate sql;
  private static Scopes scopes;

  interface Items {
    @Select("select sold from item")
    long sold();
  }

  static class Reports {
    @Locked("b")
    public Stream<Long> lazily(Stream<Long> values) {
      return values;
    }

    @Locked("b")
    public void on(Connection connection) {}
  }

  @BeforeAll
  static void start() throws Exception {
    app = Pool.start(Database.MARIADB.create(), "memory:", Scopes.class, Reports.class);
    sql = app.bean(JdbcTemplate.class);
    scopes = app.bean(Scopes.class);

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

  private static void sellElsewhere() {
    CompletableFuture.runAsync(() -> scopes.unfenced(JoinedSnapshotTest::sell)).join();
  }

  private static void withOldSnapshot(Runnable work) {
    scopes.inTransaction(() -> {
      sold();
      sellElsewhere();
      work.run();
    });
  }

  private static void assertRejected(Runnable work) {
    assertThatIllegalStateException()
        .isThrownBy(() -> withOldSnapshot(work))
        .withMessageContaining("REPEATABLE READ");
    assertThat(sold()).isEqualTo(1);
  }

  @Test
  void aTransactionThatHasUsedNoTableIsJoined() {
    scopes.inTransaction(() -> {
      sql.execute("select 1");
      sellElsewhere();
      scopes.unfenced(JoinedSnapshotTest::sell);
    });

    assertThat(sold()).isEqualTo(2);
  }

  @Test
  void aMethodWithoutAQueryRuns() {
    withOldSnapshot(() -> {
      scopes.lockedWithoutTransaction(() -> {});
      assertThat(sold()).isZero();
    });
  }

  @Test
  void aMethodWithWritesAndLockingReadsRuns() {
    withOldSnapshot(() ->
        scopes.unfenced(() -> {
          long sold = sql.queryForObject("SELECT sold\nFROM item FOR UPDATE", Long.class);
          sql.update("update item set sold = ?", sold + 1);
          sql.update("update item set sold = sold + 1");
        }));

    assertThat(sold()).isEqualTo(3);
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "select sold from item",
        "select (select sold from item) from item for update",
        "select sold from item -- for update",
        "select 'for update', sold from item",
        "with old as (select sold from item) select * from old for update"
      })
  void aReadOfTheSnapshotIsRejected(String query) {
    assertRejected(() -> scopes.unfenced(() -> sql.queryForList(query)));
  }

  @Test
  void aSecondCallWithTheKeptLockIsRejected() {
    assertRejected(() -> {
      scopes.unfenced(() -> {});
      scopes.unfenced(JoinedSnapshotTest::sell);
    });
  }

  @Test
  void aReadThatMybatisHasCachedIsRejected() throws Exception {
    SqlSessionFactoryBean builder = new SqlSessionFactoryBean();
    builder.setDataSource(sql.getDataSource());
    builder.getObject().getConfiguration().addMapper(Items.class);
    Items items = new SqlSessionTemplate(builder.getObject()).getMapper(Items.class);

    assertRejected(() -> {
      scopes.unfenced(() -> {});
      items.sold();
      scopes.unfenced(() -> sql.update("update item set sold = ?", items.sold() + 1));
    });
  }

  @Test
  void aMethodThatCatchesTheRejectionCannotCommit() {
    assertRejected(() ->
        scopes.unfenced(() -> {
          catchThrowable(JoinedSnapshotTest::sold);
          sql.update("update item set sold = 0");
        }));
  }

  @Test
  void aReadOfAReturnedStreamIsRejected() {
    assertRejected(() -> app.bean(Reports.class).lazily(Stream.of(1).map(_ -> sold())));
  }

  @Test
  void aConnectionFromTheCallerIsRejected() {
    assertRejected(
        () -> app.bean(Reports.class).on(DataSourceUtils.getConnection(sql.getDataSource())));
  }

  @Test
  void aNewTransactionInTheMethodMayRead() {
    TransactionTemplate inner = new TransactionTemplate(app.bean(JdbcTransactionManager.class));
    inner.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);

    withOldSnapshot(() -> scopes.unfenced(() -> inner.executeWithoutResult(_ -> sell())));

    assertThat(sold()).isEqualTo(2);
  }

  private static void byHand(Runnable work) {
    new ManualLock(app).around(work);
  }

  @Test
  void aReadUnderALockByHandIsRejected() {
    assertRejected(() -> byHand(JoinedSnapshotTest::sell));
  }

  @Test
  void aMethodInsideALockByHandIsRejected() {
    assertRejected(() -> byHand(() -> scopes.unfenced(JoinedSnapshotTest::sell)));
  }

  @Test
  void aLockByHandOnAMethodsKeptLockIsRejected() {
    assertRejected(() -> {
      scopes.unfenced(() -> {});
      byHand(() -> catchThrowable(JoinedSnapshotTest::sell));
    });
  }

  @Test
  void aLockByHandAllowsWritesAndTheCallersReads() {
    withOldSnapshot(() -> {
      byHand(() -> scopes.unfenced(() -> sql.update("update item set sold = sold + 1")));
      sold();
    });

    assertThat(sold()).isEqualTo(2);
  }

  @Test
  void aLockByHandFromBeforeTheSnapshotMayBeTakenAgain() {
    scopes.inTransaction(() -> {
      byHand(JoinedSnapshotTest::sell);
      byHand(JoinedSnapshotTest::sell);
    });

    assertThat(sold()).isEqualTo(2);
  }

  @Test
  void aLockByHandLeavesTheSnapshotToItsFence() {
    LeaseLock lock = app.bean(Leasehold.class).getLock("a");

    scopes.inTransaction(() -> {
      sold();
      byHand(() -> {
        sql.execute((Connection connection) -> {
          lock.fence(connection);
          return true;
        });
        sell();
      });
    });

    assertThat(sold()).isEqualTo(1);
  }

  @Test
  void aMultiLockLeavesTheSnapshotToItsFence() {
    Leasehold locks = app.bean(Leasehold.class);
    LeaseLock both = locks.getMultiLock(locks.getLock("left"), locks.getLock("right"));

    scopes.inTransaction(() -> {
      sold();
      both.lock();
      sql.execute((Connection connection) -> {
        both.fence(connection);
        return true;
      });
      sell();
      both.unlock();
    });

    assertThat(sold()).isEqualTo(1);
  }

  @Test
  void aFenceForAnotherStoreDoesNotExcuseTheSnapshot() {
    LeaseLock lock = app.bean(Leasehold.class).getLock("a");

    assertRejected(() ->
        byHand(() -> {
          assertThat(lock.currentHold().orElseThrow().fences()).containsKey("a");
          sell();
        }));
  }

  @Test
  void aReadOnlyTransactionMayReadUnderALockByHand() {
    TransactionTemplate caller = new TransactionTemplate(app.bean(JdbcTransactionManager.class));
    caller.setReadOnly(true);

    caller.executeWithoutResult(_ -> {
      sold();
      byHand(() -> assertThat(sold()).isZero());
    });
  }

  @Test
  void aCallerAtReadCommittedMayReadFirst() {
    TransactionTemplate caller = new TransactionTemplate(app.bean(JdbcTransactionManager.class));
    caller.setIsolationLevel(TransactionDefinition.ISOLATION_READ_COMMITTED);

    caller.executeWithoutResult(_ -> {
      sold();
      sellElsewhere();
      scopes.unfenced(JoinedSnapshotTest::sell);
    });

    assertThat(sold()).isEqualTo(2);
  }

  @Test
  void aLazyRouterChoosesItsDatabaseInTheMethod() {
    List<String> events = new ArrayList<>();
    AbstractRoutingDataSource router =
        new AbstractRoutingDataSource() {
          @Override
          protected Object determineCurrentLookupKey() {
            return "only";
          }

          @Override
          protected DataSource determineTargetDataSource() {
            events.add("chosen");
            return sql.getDataSource();
          }
        };
    LazyConnectionDataSourceProxy lazy = new LazyConnectionDataSourceProxy(router);
    lazy.setDefaultAutoCommit(true);
    lazy.setDefaultTransactionIsolation(Connection.TRANSACTION_REPEATABLE_READ);
    Runnable method =
        () -> {
          events.add("entered");
          new JdbcTemplate(lazy).queryForList("select sold from item");
        };

    new TransactionTemplate(new JdbcTransactionManager(lazy))
        .executeWithoutResult(_ -> scopes.lockedWithoutTransaction(method));

    assertThat(events).containsExactly("entered", "chosen");
  }

  @Test
  void postgresqlRejectsAnyStatementAfterTheFirst() throws Exception {
    try (App other = Pool.start(Database.POSTGRESQL.create(), "memory:", Scopes.class)) {
      JdbcTemplate database = other.bean(JdbcTemplate.class);
      database.execute("create table item (sold int)");
      Runnable call =
          () ->
              other.bean(Scopes.class).unfenced(() -> database.update("update item set sold = 1"));
      TransactionTemplate caller =
          new TransactionTemplate(other.bean(JdbcTransactionManager.class));
      caller.setIsolationLevel(TransactionDefinition.ISOLATION_REPEATABLE_READ);

      caller.executeWithoutResult(_ -> call.run());

      assertThatIllegalStateException()
          .isThrownBy(() ->
              caller.executeWithoutResult(_ -> {
                database.execute("select 1");
                call.run();
              }))
          .withMessageContaining("REPEATABLE READ");
    }
  }
}
