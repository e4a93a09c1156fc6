package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import dev.leasehold.Fence;
import dev.leasehold.FenceTable;
import dev.leasehold.InvalidRequestException;
import dev.leasehold.LockLostException;
import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.Locked;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.MethodBeforeAdvice;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;

/** On MariaDB, a fence fails if the transaction's snapshot lacks an earlier holder's commit. */
@Tag("servers")
class OldSnapshotTest {
  /** The default since MariaDB 11.6.2. */
  private static final String SNAPSHOT_ISOLATION = "&sessionVariables=innodb_snapshot_isolation=ON";

  private static String url;
  private static App app;
  private static JdbcTemplate sql;

  static class Nested {
    @Locked(names = {"a", "b"})
    public void withBoth(Runnable work) {
      work.run();
    }

    @Locked(name = "b", fence = true)
    @Transactional
    public void fencedWithSecond(Runnable work) {
      work.run();
    }
  }

  @BeforeAll
  static void start() throws Exception {
    url = Database.MARIADB.create();
    app = Pool.start(url, "memory:", Scopes.class, Nested.class);
    sql = app.bean(JdbcTemplate.class);

    sql.execute("create table ledger (cents int)");
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @BeforeEach
  void reset() {
    sql.execute("delete from ledger");
    sql.execute("delete from leasehold_fence");
  }

  private static Connection begin(String options) throws SQLException {
    Connection connection = DriverManager.getConnection(url + options);
    connection.setAutoCommit(false);
    return connection;
  }

  private static void fence(Connection connection, long token, String... names)
      throws SQLException {
    FenceTable.write(
        connection, Stream.of(names).map(name -> new Fence(name, token, "c" + token)).toList());
  }

  private static void payAsHolder(long token, String name) {
    try (Connection connection = begin("")) {
      fence(connection, token, name);
      connection.createStatement().execute("insert into ledger values (1)");
      connection.commit();
    } catch (SQLException e) {
      throw new AssertionError(e);
    }
  }

  private static int payments(Connection connection) throws SQLException {
    try (Statement statement = connection.createStatement();
        ResultSet row = statement.executeQuery("select count(*) from ledger")) {
      row.next();
      return row.getInt(1);
    }
  }

  @ParameterizedTest
  @ValueSource(
      strings = {"", "&useServerPrepStmts=true", "&defaultFetchSize=1", SNAPSHOT_ISOLATION})
  void aReadBeforeTheLastCommitFailsUntilTheRetry(String options) throws Exception {
    payAsHolder(1, "b");

    try (Connection connection = begin(options)) {
      payments(connection);
      payAsHolder(2, "b");

      assertThatThrownBy(() -> fence(connection, 3, "a", "b"))
          .isInstanceOf(InvalidRequestException.class)
          .hasMessageContaining("retry in a new transaction");

      connection.rollback();
      fence(connection, 3, "a", "b");
      assertThat(payments(connection)).isEqualTo(2);
    }
  }

  /**
   * The hold's own token in the row does not show that the snapshot is current. It has replaced the
   * token of any earlier holder, and its transaction may have written too.
   */
  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void aReadBeforeTheHoldsFirstFenceFails(boolean earlierHolderPays) throws Exception {
    payAsHolder(1, "a");

    try (Connection outer = begin("");
        Connection inner = begin("")) {
      payments(outer);
      if (earlierHolderPays) {
        payAsHolder(2, "a");
      }
      fence(inner, 3, "a");
      if (!earlierHolderPays) {
        inner.createStatement().execute("insert into ledger values (1)");
      }
      inner.commit();

      assertThatThrownBy(() -> fence(outer, 3, "a")).isInstanceOf(InvalidRequestException.class);
      assertThat(payments(outer)).as("the snapshot lacks a payment").isEqualTo(1);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"used", "new", "new,used"})
  void aFenceLeavesNoSnapshot(String names) throws Exception {
    payAsHolder(1, "used");

    try (Connection connection = begin("")) {
      fence(connection, 2, names.split(","));
      sql.update("insert into ledger values (1)");

      assertThat(payments(connection)).isEqualTo(2);
    }
  }

  @Test
  void anUpdateAfterTheFencePassesSnapshotIsolation() throws Exception {
    payAsHolder(1, "a");

    try (Connection connection = begin(SNAPSHOT_ISOLATION)) {
      fence(connection, 2, "a");
      sql.update("update ledger set cents = cents + 1");
      connection.createStatement().execute("update ledger set cents = cents + 1");
      connection.commit();
    }

    assertThat(sql.queryForList("select cents from ledger", Integer.class)).containsExactly(3);
  }

  /** A rollback that undid the insert of the lock's row would also give up that row's lock. */
  @ParameterizedTest
  @ValueSource(ints = {1, 2, 3})
  void noHolderCommitsUnnoticedDuringAFirstFence(int statement) throws Exception {
    AtomicInteger prepared = new AtomicInteger();
    MethodBeforeAdvice payOnce =
        (method, _, _) -> {
          if (method.getName().equals("prepareStatement")
              && prepared.incrementAndGet() == statement) {
            tryToPayAsFirstHolder();
          }
        };

    try (Connection connection = begin("")) {
      ProxyFactory proxy = new ProxyFactory(connection);
      proxy.addAdvice(payOnce);
      payments(connection);

      Throwable rejection = catchThrowable(() -> fence((Connection) proxy.getProxy(), 2, "a"));

      assertThat(prepared).hasValueGreaterThanOrEqualTo(statement);
      assertThat(rejection instanceof InvalidRequestException)
          .isEqualTo(!sql.queryForList("select * from ledger").isEmpty());
    }
  }

  private static void tryToPayAsFirstHolder() throws SQLException {
    try (Connection connection = begin("&sessionVariables=innodb_lock_wait_timeout=0")) {
      fence(connection, 1, "a");
      connection.createStatement().execute("insert into ledger values (1)");
      connection.commit();
    } catch (SQLException e) {
      assertThat(e.getMessage()).contains("Lock wait timeout");
    }
  }

  @Test
  void aReadAfterTheLastCommitPasses() throws Exception {
    payAsHolder(1, "a");

    try (Connection connection = begin("")) {
      payments(connection);
      payAsHolder(1, "unrelated");

      fence(connection, 2, "a", "new");
      fence(connection, 2, "a");
    }
  }

  @Test
  void anEarlierReadPassesAtReadCommitted() throws Exception {
    try (Connection connection = begin("")) {
      connection.setTransactionIsolation(Connection.TRANSACTION_READ_COMMITTED);
      payments(connection);
      payAsHolder(1, "a");

      fence(connection, 2, "a");

      assertThat(payments(connection)).isEqualTo(1);
    }
  }

  @Test
  void aStaleHolderIsRejectedAsStale() throws Exception {
    try (Connection connection = begin("")) {
      payments(connection);
      payAsHolder(3, "a");

      assertThatThrownBy(() -> fence(connection, 2, "a")).isInstanceOf(LockLostException.class);
    }
  }

  @Test
  void aFenceThatWaitsForItsRowLeavesNoSnapshot() throws Exception {
    try (Connection earlier = begin("");
        Connection later = begin("")) {
      fence(earlier, 1, "b");
      FutureTask<Boolean> fenced =
          new FutureTask<>(() -> {
            fence(later, 2, "b");
            return true;
          });

      new Thread(fenced).start();
      awaitStatementForRowB();
      earlier.commit();
      fenced.get();
      sql.update("insert into ledger values (1)");

      assertThat(payments(later)).isEqualTo(1);
    }
  }

  @Test
  void aFenceThatWaitsForItsSecondRowPasses() throws Exception {
    try (Connection earlier = begin("");
        Connection later = begin("")) {
      fence(earlier, 1, "b");
      earlier.createStatement().execute("insert into ledger values (1)");
      FutureTask<Integer> seen =
          new FutureTask<>(() -> {
            fence(later, 2, "a", "b");
            return payments(later);
          });

      new Thread(seen).start();
      awaitStatementForRowB();
      earlier.commit();

      assertThat(seen.get()).isEqualTo(1);
    }
  }

  /** If the stored token is the previous holder's own, its commit leaves the row as it is. */
  @ParameterizedTest
  @ValueSource(ints = {1, 2})
  void aFenceAfterAWriteWaitsForThePreviousHolder(int storedToken) throws Exception {
    payAsHolder(storedToken, "b");

    try (Connection earlier = begin("");
        Connection later = begin("")) {
      fence(earlier, 2, "b");
      earlier.createStatement().execute("insert into ledger values (1)");
      later.createStatement().execute("insert into ledger values (1)");
      FutureTask<Integer> seen =
          new FutureTask<>(() -> {
            fence(later, 3, "b");
            return payments(later);
          });

      new Thread(seen).start();
      awaitStatementForRowB();
      earlier.commit();

      assertThat(seen.get()).isEqualTo(3);
    }
  }

  private static void awaitStatementForRowB() throws InterruptedException {
    String query = "select id from information_schema.processlist where info like 'INSERT%''b''%'";

    while (sql.queryForList(query).isEmpty()) {
      Thread.sleep(20);
    }
  }

  @Test
  void nestedMethodsFenceOneLockEach() {
    Nested nested = app.bean(Nested.class);
    Runnable pay = () -> sql.update("insert into ledger select count(*) from ledger");
    Runnable inner = () -> nested.fencedWithSecond(pay);

    nested.fencedWithSecond(pay);
    nested.withBoth(() -> app.bean(Scopes.class).fenced(inner));

    assertThat(sql.queryForList("select cents from ledger", Integer.class)).containsOnly(0, 1);
  }

  @Test
  void aCallerThatCatchesTheErrorCannotCommit() {
    Scopes scopes = app.bean(Scopes.class);
    Runnable caller =
        () -> {
          sql.queryForList("select * from ledger");
          payAsHolder(CurrentLock.hold().token(), "a");

          catchThrowable(() -> scopes.fencedWithoutTransaction(() -> {}));
          sql.update("insert into ledger values (2)");
        };

    assertThatThrownBy(() -> scopes.unfenced(caller)).isInstanceOf(InvalidRequestException.class);

    assertThat(sql.queryForList("select cents from ledger", Integer.class)).containsExactly(1);
  }
}
