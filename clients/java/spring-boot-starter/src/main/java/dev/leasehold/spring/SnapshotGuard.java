package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Fails a {@link Locked} method at its first statement that could read a snapshot from before its
 * lock. There is one for each JDBC transaction that may have such a snapshot.
 */
final class SnapshotGuard implements TransactionSynchronization {
  /** The guard of this thread's transaction, unless that is suspended. */
  private static final ThreadLocal<SnapshotGuard> CURRENT = new ThreadLocal<>();

  /** The locks that are newer than the snapshot. They are kept until the transaction ends. */
  private final Set<String> lateLocks = new HashSet<>();

  private final Findings findings;

  /** The innermost running method that has one of these locks. */
  private @Nullable Method method;

  private @Nullable RuntimeException rejection;

  private SnapshotGuard(Findings findings) {
    this.findings = findings;
  }

  static boolean isWatching() {
    return CURRENT.get() != null;
  }

  /** Returns whether this thread's snapshot may be older than one of these held locks. */
  static boolean isOlderThan(List<String> names) {
    return isWatching() && !Collections.disjoint(CURRENT.get().lateLocks, names);
  }

  /** Notes that this thread's transaction may have a snapshot from before these locks. */
  static void watch(List<String> names, Findings findings) {
    if (!isWatching()) {
      SnapshotGuard guard = new SnapshotGuard(findings);
      TransactionSynchronizationManager.registerSynchronization(guard);
      CURRENT.set(guard);
      guard.observeConnections();
    }

    CURRENT.get().lateLocks.addAll(names);
  }

  private void observeConnections() {
    for (ConnectionHolder holder : JoinedConnections.holders()) {
      Connection connection = holder.getConnection();
      ObservedConnection.install(holder, sql -> checkStatement(connection, sql));
    }
  }

  /** Guards a call with these locks until the scope is closed. */
  static Scope enter(Method method, List<String> names) {
    if (!isOlderThan(names)) {
      return () -> {};
    }

    SnapshotGuard guard = CURRENT.get();
    Method outer = guard.method;
    guard.method = method;
    return () -> guard.method = outer;
  }

  private void checkStatement(Connection connection, String sql) {
    if (method == null || !readsSnapshot(connection, sql)) {
      return;
    }

    try {
      findings.reportMistake(method, JoinedTransactions.OLD_SNAPSHOT);
    } catch (IllegalStateException e) {
      rejection = e;
      throw e;
    }
  }

  /** Only InnoDB gives writes and locking reads the newest rows. */
  private static boolean readsSnapshot(Connection connection, String sql) {
    try {
      return !connection.getAutoCommit()
          && !(JoinedConnections.isMysql(connection) && Statements.locksAllItReads(sql));
    } catch (SQLException e) {
      // The statement reports a broken connection.
      return false;
    }
  }

  @Override
  public void suspend() {
    CURRENT.remove();
  }

  @Override
  public void resume() {
    CURRENT.set(this);
  }

  /** Throws the rejection again, since the method may have caught it. */
  @Override
  public void beforeCommit(boolean readOnly) {
    if (rejection != null) {
      throw rejection;
    }
  }

  @Override
  public void afterCompletion(int status) {
    CURRENT.remove();
  }
}
