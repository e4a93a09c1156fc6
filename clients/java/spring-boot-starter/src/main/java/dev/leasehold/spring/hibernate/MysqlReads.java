package dev.leasehold.spring.hibernate;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import org.hibernate.dialect.MySQLDialect;
import org.hibernate.engine.spi.SessionImplementor;

/**
 * Keeps the starter's reads from taking a transaction's snapshot on MySQL or MariaDB.
 *
 * <p>At REPEATABLE READ, the first plain read takes it. A method that first waits for a row with
 * {@code FOR UPDATE} relies on that: its next read sees what the row's earlier owners have written.
 */
final class MysqlReads {
  private MysqlReads() {}

  /** The rollback ends InnoDB's part of a transaction, unless that had used a table before. */
  static void withoutSnapshot(SessionImplementor session, Runnable reads) {
    if (!(session.getJdbcServices().getDialect() instanceof MySQLDialect)
        || session.doReturningWork(Connection::getAutoCommit)) {
      reads.run();
      return;
    }

    session.doWork(connection -> execute(connection, "SAVEPOINT leasehold_snapshot"));
    reads.run();
    session.doWork(connection -> execute(connection, "ROLLBACK TO SAVEPOINT leasehold_snapshot"));
  }

  private static void execute(Connection connection, String sql) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }
}
