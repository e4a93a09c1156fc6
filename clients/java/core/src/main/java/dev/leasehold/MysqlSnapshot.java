package dev.leasehold;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;

/**
 * Rejects a transaction of MySQL or MariaDB whose snapshot lacks the commit of an earlier holder.
 *
 * <p>At REPEATABLE READ, the first read fixes the snapshot, but a write sees the newest row. So the
 * fence's write alone would succeed in a transaction that keeps reading data from before the lock.
 *
 * <p>The check's own reads take a snapshot if there is none, which would hide later commits from
 * the caller. A rollback to a savepoint drops it, unless the transaction had used InnoDB before.
 */
final class MysqlSnapshot {
  private static final String SAVEPOINT = "SAVEPOINT leasehold_snapshot";
  private static final String ROLLBACK = "ROLLBACK TO SAVEPOINT leasehold_snapshot";

  private static final String READ_ROW =
      "SELECT token, claim FROM leasehold_fence WHERE resource = ? FOR UPDATE";

  private static final String ERROR_MARKER = "leasehold_old_snapshot";

  /** With {@code innodb_snapshot_isolation}, MariaDB itself rejects the lock of a newer row. */
  private static final int RECORD_HAS_CHANGED = 1020;

  /** The claim of a row that was created only to be locked. */
  private static final String NO_CLAIM = "";

  private record Values(long token, String claim) {}

  private MysqlSnapshot() {}

  /** Throws if the snapshot is too old. It locks the rows in the given order. */
  static void requireCurrent(Connection connection, List<FenceRow> rows) throws SQLException {
    try (Statement savepoint = connection.createStatement()) {
      savepoint.execute(SAVEPOINT);

      // No plain read may precede the locks. A transaction that has written would keep that
      // snapshot, and no check notices a further commit of the holder whose token it shows.
      lockRows(connection, rows);
      List<FenceRow> existing = withExistingRows(connection, rows);

      // New rows need no check. If a rollback undid their insert, MariaDB would release their
      // locks, and MySQL would keep a gap lock, which blocks the fences of other names.
      if (existing.isEmpty()) {
        return;
      }
      check(connection, existing);
      savepoint.execute(ROLLBACK);

      // A set can have both kinds of rows. An earlier holder may now create one that was new.
      List<FenceRow> unchecked = rows.stream().filter(each -> !existing.contains(each)).toList();
      if (!unchecked.isEmpty()) {
        lockRows(connection, rows);
        check(connection, withExistingRows(connection, unchecked));
      }
    } catch (SQLException e) {
      if (e.getErrorCode() == RECORD_HAS_CHANGED
          || String.valueOf(e.getMessage()).contains(ERROR_MARKER)) {
        throw oldSnapshot(e);
      }
      throw e;
    }
  }

  /** Returns the locked rows that a holder has written. */
  private static List<FenceRow> withExistingRows(Connection connection, List<FenceRow> rows)
      throws SQLException {
    List<FenceRow> existing = new ArrayList<>();

    try (PreparedStatement statement = connection.prepareStatement(READ_ROW)) {
      for (FenceRow row : rows) {
        row.setResource(statement, 1);
        Values ifNew = newValues(row.fence());

        try (ResultSet found = statement.executeQuery()) {
          if (found.next() && !new Values(found.getLong(1), found.getString(2)).equals(ifNew)) {
            existing.add(row);
          }
        }
      }
    }
    return existing;
  }

  private static void lockRows(Connection connection, List<FenceRow> rows) throws SQLException {
    try (PreparedStatement statement = connection.prepareStatement(SqlDialect.MYSQL_LOCK_ROW)) {
      for (FenceRow row : rows) {
        Values values = newValues(row.fence());
        row.setResource(statement, 1);
        statement.setLong(2, values.token());
        statement.setString(3, values.claim());
        statement.executeUpdate();
      }
    }
  }

  /** No token is below the first, so its write passes only if the row already has its claim. */
  private static Values newValues(Fence fence) {
    return fence.token() > 1
        ? new Values(fence.token() - 1, NO_CLAIM)
        : new Values(1, fence.claim());
  }

  private static void check(Connection connection, List<FenceRow> rows) throws SQLException {
    try (PreparedStatement check = connection.prepareStatement(SqlDialect.MYSQL_SNAPSHOT_CHECK)) {
      for (FenceRow row : rows) {
        row.setResource(check, 1);
        check.setLong(2, row.fence().token());
        row.setResource(check, 3);

        try (ResultSet result = check.executeQuery()) {
          // A driver that streams its results reports the error only here.
          result.next();
        }
      }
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
