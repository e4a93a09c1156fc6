package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.JpaSession;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import org.springframework.jdbc.datasource.ConnectionHandle;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Asks the JDBC connections of this thread's transaction about its state. This class needs
 * spring-jdbc.
 */
final class JoinedConnections {
  private static final String PGJDBC_CONNECTION = "org.postgresql.PGConnection";

  // Each returns a row if the transaction has written or locked one.
  private static final String POSTGRESQL_LOCKS =
      "SELECT 1 WHERE txid_current_if_assigned() IS NOT NULL";
  private static final String INNODB_LOCKS =
      "SELECT 1 FROM information_schema.innodb_trx WHERE trx_mysql_thread_id = CONNECTION_ID()"
          + " AND trx_rows_locked + trx_rows_modified > 0";
  private static final String H2_LOCKS = "SELECT 1 WHERE TRANSACTION_ID() IS NOT NULL";

  private JoinedConnections() {}

  /** A holder has no connection while its transaction is suspended. */
  private static boolean hasConnection(Object resource) {
    return resource instanceof ConnectionHolder holder && holder.getConnectionHandle() != null;
  }

  static List<ConnectionHolder> holders() {
    return TransactionSynchronizationManager.getResourceMap().values().stream()
        .filter(JoinedConnections::hasConnection)
        .map(ConnectionHolder.class::cast)
        .toList();
  }

  /** Returns false if a library such as JPA or MyBatis has a session in the transaction. */
  static boolean areOnlyResources() {
    return !holders().isEmpty()
        && TransactionSynchronizationManager.getResourceMap().values().stream()
            .allMatch(ConnectionHolder.class::isInstance);
  }

  /** Caches the isolation level of each data source in {@code levels}. */
  static boolean haveRepeatableRead(Map<Object, Integer> levels) {
    // Asking for the isolation level would take a connection, and so make a routing data source
    // choose the database too early.
    if (areAwaited()) {
      return false;
    }

    return Map.copyOf(TransactionSynchronizationManager.getResourceMap()).entrySet().stream()
        .filter(resource -> hasConnection(resource.getValue()))
        .anyMatch(resource ->
            isRepeatableRead(resource.getKey(), (ConnectionHolder) resource.getValue(), levels));
  }

  /** A transaction without a connection has read nothing yet. */
  private static boolean areAwaited() {
    return TransactionSynchronizationManager.getResourceMap().values().stream()
        .anyMatch(resource -> JpaSession.ofResource(resource).awaitsConnection());
  }

  private static boolean isRepeatableRead(
      Object source, ConnectionHolder holder, Map<Object, Integer> levels) {
    try {
      Connection connection = holder.getConnection();
      Integer level = levels.get(source);
      if (level == null) {
        level = connection.getTransactionIsolation();
        levels.put(source, level);
      }

      // Spring also keeps the connections of data sources that are outside of the transaction.
      return level == Connection.TRANSACTION_REPEATABLE_READ && !connection.getAutoCommit();
    } catch (SQLException e) {
      // The method's own statements report a broken connection.
      return false;
    }
  }

  /** Returns whether it is certain that the transaction has no snapshot yet. */
  static boolean areUnused() {
    if (areAwaited()) {
      return true;
    }

    List<ConnectionHolder> holders = holders();
    return !holders.isEmpty()
        && holders.stream()
            .map(ConnectionHolder::getConnection)
            .allMatch(JoinedConnections::isUnused);
  }

  private static boolean isUnused(Connection connection) {
    try {
      if (isAwaitedByProxy(connection) || connection.getAutoCommit()) {
        return true;
      }

      // The guards must not take the probe for one of the application's statements.
      Connection target = DataSourceUtils.getTargetConnection(connection);
      return isMysql(target) ? isUnusedOnMysql(target) : isUnusedOnPostgresql(target);
    } catch (SQLException isInProgress) {
      return false;
    }
  }

  /**
   * Only this text shows that a {@code LazyConnectionDataSourceProxy} has no connection yet. Any
   * other question would take one, before the method's aspects have set their routing key.
   */
  private static boolean isAwaitedByProxy(Connection connection) {
    return connection.toString().startsWith("Lazy Connection proxy");
  }

  static boolean isMysql(Connection connection) throws SQLException {
    return List.of("MySQL", "MariaDB").contains(connection.getMetaData().getDatabaseProductName());
  }

  private static boolean isUnusedOnMysql(Connection connection) throws SQLException {
    try (Statement probe = connection.createStatement()) {
      // MariaDB's driver would log the error below.
      if (connection.getMetaData().getDatabaseProductVersion().contains("MariaDB")) {
        try (ResultSet row = probe.executeQuery("SELECT @@in_transaction")) {
          return row.next() && !row.getBoolean(1);
        }
      }

      // This fails once the transaction has used a table, and otherwise changes nothing.
      probe.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ");
      return true;
    }
  }

  /**
   * A query would take the snapshot. So this asks the driver, which sends {@code BEGIN} with the
   * first statement, and from then on rejects {@code setReadOnly}. A pool might skip that call.
   */
  private static boolean isUnusedOnPostgresql(Connection connection) throws SQLException {
    ClassLoader loader = ClassUtils.getDefaultClassLoader();
    if (!ClassUtils.isPresent(PGJDBC_CONNECTION, loader)) {
      return false;
    }

    Class<?> type = ClassUtils.resolveClassName(PGJDBC_CONNECTION, loader);
    if (connection.isWrapperFor(type) && connection.unwrap(type) instanceof Connection driver) {
      driver.setReadOnly(driver.isReadOnly());
      return true;
    }
    return false;
  }

  /**
   * Passes the SQL of the transaction's further statements of JDBC and MyBatis to a callback.
   * Returns false if it may miss a write.
   */
  static boolean observe(Consumer<String> callback) {
    List<ConnectionHolder> holders = holders();

    for (ConnectionHolder holder : holders) {
      ConnectionHandle handle = Objects.requireNonNull(holder.getConnectionHandle());
      ObservedConnection.install(
          holder,
          sql -> {
            if (isInTransaction(handle.getConnection())) {
              callback.accept(sql);
            }
          });
    }
    return MybatisSessions.switchTo(holders.stream().map(ConnectionHolder::getConnection).toList());
  }

  private static boolean isInTransaction(Connection connection) {
    try {
      return !connection.getAutoCommit();
    } catch (SQLException e) {
      // The statement reports a broken connection.
      return false;
    }
  }

  /** Only InnoDB gives writes and locking reads the newest rows. */
  static boolean readsSnapshot(String sql) {
    return !(haveMysql() && Statements.locksAllItReads(sql));
  }

  static boolean haveMysql() {
    try {
      for (ConnectionHolder holder : holders()) {
        if (isMysql(holder.getConnection())) {
          return true;
        }
      }
    } catch (SQLException e) {
      // The application's next statement reports a broken connection.
    }
    return false;
  }

  /**
   * Returns a test of whether the transaction has written or locked a row. It takes no new
   * snapshot, and also works while the transaction is suspended.
   */
  static BooleanSupplier testForLockedRows() {
    List<ConnectionHolder> holders = areAwaited() ? List.of() : holders();

    return () ->
        holders.stream()
            .filter(JoinedConnections::hasConnection)
            .map(ConnectionHolder::getConnection)
            .anyMatch(JoinedConnections::hasLockedRows);
  }

  private static boolean hasLockedRows(Connection connection) {
    if (isAwaitedByProxy(connection) || !isInTransaction(connection)) {
      return false;
    }

    Connection target = DataSourceUtils.getTargetConnection(connection);
    try {
      return switch (target.getMetaData().getDatabaseProductName()) {
        case "PostgreSQL" -> !isUnused(target) && hasRow(target, POSTGRESQL_LOCKS);
        case "MySQL", "MariaDB" -> hasRow(target, INNODB_LOCKS);
        case "H2" -> hasRow(target, H2_LOCKS);
        default -> true;
      };
    } catch (SQLException e) {
      // InnoDB's table needs the privilege PROCESS, but its own timeout ends a wait for a row.
      return false;
    }
  }

  private static boolean hasRow(Connection connection, String query) throws SQLException {
    try (Statement probe = connection.createStatement();
        ResultSet rows = probe.executeQuery(query)) {
      return rows.next();
    }
  }
}
