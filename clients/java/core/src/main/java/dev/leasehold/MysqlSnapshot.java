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

  private record Row(long token, String claim) {}

  private MysqlSnapshot() {}

  /** Throws if the snapshot is too old. It locks the rows of the fences in the given order. */
  static void requireCurrent(Connection connection, List<Fence> fences) throws SQLException {
    try (Statement savepoint = connection.createStatement()) {
      savepoint.execute(SAVEPOINT);

      // No plain read may precede the locks. A transaction that has written would keep that
      // snapshot, and no check notices a further commit of the holder whose token it shows.
      lockRows(connection, fences);
      List<Fence> existing = withExistingRows(connection, fences);

      // New rows need no check. If a rollback undid their insert, MariaDB would release their
      // locks, and MySQL would keep a gap lock, which blocks the fences of other names.
      if (existing.isEmpty()) {
        return;
      }
      check(connection, existing);
      savepoint.execute(ROLLBACK);

      // A set can have both kinds of rows. An earlier holder may now create one that was new.
      List<Fence> unchecked = fences.stream().filter(each -> !existing.contains(each)).toList();
      if (!unchecked.isEmpty()) {
        lockRows(connection, fences);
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

  /** Returns the fences whose locked rows a holder has written. */
  private static List<Fence> withExistingRows(Connection connection, List<Fence> fences)
      throws SQLException {
    List<Fence> existing = new ArrayList<>();

    try (PreparedStatement statement = connection.prepareStatement(READ_ROW)) {
      for (Fence fence : fences) {
        statement.setString(1, fence.name());
        try (ResultSet row = statement.executeQuery()) {
          if (row.next() && !new Row(row.getLong(1), row.getString(2)).equals(newRow(fence))) {
            existing.add(fence);
          }
        }
      }
    }
    return existing;
  }

  private static void lockRows(Connection connection, List<Fence> fences) throws SQLException {
    try (PreparedStatement statement = connection.prepareStatement(SqlDialect.MYSQL_LOCK_ROW)) {
      for (Fence fence : fences) {
        Row row = newRow(fence);
        statement.setString(1, fence.name());
        statement.setLong(2, row.token());
        statement.setString(3, row.claim());
        statement.executeUpdate();
      }
    }
  }

  /** No token is below the first, so its write passes only if the row already has its claim. */
  private static Row newRow(Fence fence) {
    return fence.token() > 1 ? new Row(fence.token() - 1, NO_CLAIM) : new Row(1, fence.claim());
  }

  private static void check(Connection connection, List<Fence> fences) throws SQLException {
    try (PreparedStatement check = connection.prepareStatement(SqlDialect.MYSQL_SNAPSHOT_CHECK)) {
      for (Fence fence : fences) {
        check.setString(1, fence.name());
        check.setLong(2, fence.token());
        check.setString(3, fence.name());

        try (ResultSet row = check.executeQuery()) {
          // A driver that streams its results reports the error only here.
          row.next();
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
