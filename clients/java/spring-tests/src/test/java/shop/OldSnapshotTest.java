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
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;

/** On MariaDB, a fence fails if the transaction's snapshot lacks an earlier holder's commit. */
@Tag("servers")
class OldSnapshotTest {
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
  @ValueSource(strings = {"", "&useServerPrepStmts=true", "&defaultFetchSize=1"})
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
      awaitStatementForSecondRow();
      earlier.commit();

      assertThat(seen.get()).isEqualTo(1);
    }
  }

  private static void awaitStatementForSecondRow() throws InterruptedException {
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
