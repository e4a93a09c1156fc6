package dev.leasehold;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.List;

/**
 * Rejects a transaction of MySQL or MariaDB whose snapshot lacks the commit of an earlier holder.
 *
 * <p>At REPEATABLE READ, the first read fixes the snapshot, but a write sees the newest row. So the
 * fence's write alone would succeed in a transaction that keeps reading data from before the lock.
 */
final class MysqlSnapshot {
  private static final String ERROR_MARKER = "leasehold_old_snapshot";

  private MysqlSnapshot() {}

  /** Locks the rows of the fences in the given order, and throws if the snapshot is too old. */
  static void requireCurrent(Connection connection, List<Fence> fences) throws SQLException {
    // The first check takes the snapshot if there is none. All rows must be locked by then, or an
    // earlier holder of another lock could still commit after it.
    lockRows(connection, fences);

    try (PreparedStatement check = connection.prepareStatement(SqlDialect.MYSQL_SNAPSHOT_CHECK)) {
      for (Fence fence : fences) {
        execute(check, fence);
      }
    }
  }

  private static void lockRows(Connection connection, List<Fence> fences) throws SQLException {
    try (PreparedStatement statement = connection.prepareStatement(SqlDialect.MYSQL_LOCK_ROW)) {
      for (Fence fence : fences) {
        statement.setString(1, fence.name());
        statement.setLong(2, Math.max(fence.token() - 1, 1));
        statement.setString(3, fence.claim());
        statement.executeUpdate();
      }
    }
  }

  private static void execute(PreparedStatement check, Fence fence) throws SQLException {
    check.setString(1, fence.name());
    check.setLong(2, fence.token());
    check.setString(3, fence.name());

    try (ResultSet row = check.executeQuery()) {
      // A driver that streams its results reports the error only here.
      row.next();
    } catch (SQLException e) {
      if (String.valueOf(e.getMessage()).contains(ERROR_MARKER)) {
        throw oldSnapshot(e);
      }
      throw e;
    }
  }

  private static InvalidRequestException oldSnapshot(SQLException cause) {
    InvalidRequestException rejection =
        new InvalidRequestException(
            "this transaction read data before the previous holder of the lock had committed, and"
                + " would keep seeing that old data: roll back, and retry in a new transaction that"
                + " fences before its first read");

    rejection.initCause(cause);
    return rejection;
  }
}
