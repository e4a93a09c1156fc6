package applications;

import applications.Program.Server;
import dev.leasehold.Hold;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.LongStream;
import shop.Database;

/** A database with accounts and invoices, and the connection of all writers but the program. */
final class Tables implements AutoCloseable {
  static final long OWN_ACCOUNT = 1;
  static final long SHARED_ACCOUNT = 2;
  static final long LOOP_ACCOUNTS = 3;
  static final long NEW_INVOICES = 1000;

  /** More than any program adds, so a lower balance shows that this deposit was lost. */
  static final long EARLIER_DEPOSIT = 1_000_000;

  private static final long END_OF_ACCOUNTS = 10;
  private static final long EARLIER_INVOICE = 500;
  private static final long OTHER_INVOICES = 5000;

  final String url;

  /** A {@code JdbcTemplate} would bind it to the program's transaction. */
  private final Connection connection;

  /** All connections run on one thread, so a wait for a row would never end. */
  Tables(Server server) throws Exception {
    url =
        server.isMariadb()
            ? Database.MARIADB.create()
                + "&sessionVariables=innodb_lock_wait_timeout=0,innodb_snapshot_isolation="
                + (server == Server.MARIADB ? "OFF" : "ON")
            : Database.POSTGRESQL.create() + "&options=-c%20lock_timeout=20";
    connection = DriverManager.getConnection(url);
    connection.setAutoCommit(false);

    // Without a secondary index, InnoDB's gap locks do not depend on when it purges deleted rows.
    // PostgreSQL's vacuum must not lock a table to truncate it.
    String options = server.isMariadb() ? "" : " with (vacuum_truncate = false)";
    commit(
        "create table account (id bigint primary key, balance bigint)" + options,
        "create table invoice (id bigint primary key, account_id bigint, cents bigint, payments bigint)"
            + options);
  }

  /** Gives each account an invoice that the filter matches, and one that it does not. */
  void reset(boolean hasFenceRows) {
    commit(
        "delete from leasehold_fence",
        "delete from invoice",
        "delete from account",
        "insert into account values " + forEachAccount("(%1$d, 0)"),
        "insert into invoice values "
            + forEachAccount("(%1$d1, %1$d, 10, 0), (%1$d2, %1$d, 20, 0)"));

    if (hasFenceRows) {
      commit("insert into leasehold_fence values " + forEachAccount("('account:%d', 1, 'old')"));
    }
  }

  private static String forEachAccount(String format) {
    return LongStream.range(OWN_ACCOUNT, END_OF_ACCOUNTS)
        .mapToObj(format::formatted)
        .collect(Collectors.joining(", "));
  }

  /** Returns false if the program has locked a row. */
  boolean tryChangeSharedAccount(int serial) {
    return tryChange(SHARED_ACCOUNT, 10_000, OTHER_INVOICES + serial);
  }

  /** Does the earlier holder's fenced work. Returns false if the program has locked a row. */
  boolean tryChangeAsHolder(Hold hold, long account) {
    try {
      hold.fence(connection);
    } catch (SQLException e) {
      throw failure(e);
    }
    return tryChange(account, EARLIER_DEPOSIT, EARLIER_INVOICE);
  }

  private boolean tryChange(long account, long deposit, long invoice) {
    try (Statement sql = connection.createStatement()) {
      sql.execute("select 1 from account where id = %d for update nowait".formatted(account));
    } catch (SQLException isLocked) {
      rollBack();
      return false;
    }

    commit(
        "update account set balance = balance + %d where id = %d".formatted(deposit, account),
        "insert into invoice values (%d, %d, 40, 0)".formatted(invoice, account));
    return true;
  }

  record Row(long account, long balance, long invoice, long payments) {}

  List<Row> rows() {
    String query =
        "select a.id, balance, i.id, payments from account a join invoice i on account_id = a.id"
            + " order by a.id, i.id";
    List<Row> rows = new ArrayList<>();

    try (Statement sql = connection.createStatement();
        ResultSet row = sql.executeQuery(query)) {
      while (row.next()) {
        rows.add(new Row(row.getLong(1), row.getLong(2), row.getLong(3), row.getLong(4)));
      }
    } catch (SQLException e) {
      throw failure(e);
    }

    rollBack();
    return rows;
  }

  private void commit(String... statements) {
    try (Statement sql = connection.createStatement()) {
      for (String statement : statements) {
        sql.addBatch(statement);
      }
      sql.executeBatch();
      connection.commit();
    } catch (SQLException e) {
      throw failure(e);
    }
  }

  private void rollBack() {
    try {
      connection.rollback();
    } catch (SQLException e) {
      throw failure(e);
    }
  }

  /** An exception would pass for a failure of the program. */
  private static AssertionError failure(SQLException cause) {
    return new AssertionError("the other connection has failed", cause);
  }

  @Override
  public void close() {
    try {
      connection.close();
    } catch (SQLException e) {
      throw failure(e);
    }
  }
}
