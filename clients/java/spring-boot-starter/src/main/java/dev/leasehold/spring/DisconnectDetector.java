package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.LockLostException;
import dev.leasehold.LossReason;
import dev.leasehold.spring.hibernate.JpaSession;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Finds out whether the connection of a fenced transaction ended before its commit, as by the
 * database's idle timeout. The fence is then gone, and nothing was committed.
 *
 * <p>In that case, {@code explain} replaces the driver's exception with a {@code
 * LockLostException}. Once the commit may have been sent, its outcome is unknown, and the exception
 * is left as it is.
 */
final class DisconnectDetector implements TransactionSynchronization {
  private static final int PING_TIMEOUT_SECONDS = 5;

  /** PostgreSQL's idle timeout, its transaction timeout, and a terminated session. */
  private static final Set<String> SESSION_ENDED_STATES = Set.of("25P03", "25P04", "57P01");

  private static final String CONNECTION_ERROR_CLASS = "08";

  /** It changes at most once. A connection counts as disconnected only after a failed ping. */
  private enum State {
    UNCOMMITTED,
    MAY_HAVE_COMMITTED,
    DISCONNECTED_AFTER_ROLLBACK,
    DISCONNECTED_AFTER_FAILED_ROLLBACK
  }

  private final Connection connection;
  private final Hold hold;

  /** Whether JPA flushes during the commit, and reports when that flush is done. */
  private boolean flushesInCommit;

  private State state = State.UNCOMMITTED;

  /** The fenced method's exception, or null if it threw none. */
  private @Nullable Throwable failure;

  private @Nullable LockLostException loss;

  private DisconnectDetector(Connection connection, Hold hold) {
    this.connection = connection;
    this.hold = hold;
  }

  /** Watches this thread's transaction. */
  static DisconnectDetector watch(TransactionDatabase database, JpaSession session, Hold hold) {
    DisconnectDetector detector = new DisconnectDetector(database.connection(), hold);

    TransactionSynchronizationManager.registerSynchronization(detector);
    detector.flushesInCommit = session.afterLastFlush(detector::noteCommitMayBeSent);
    return detector;
  }

  /**
   * Notes that Spring begins the commit. If JPA still has to flush, that can fail before the commit
   * is sent, so the callback from {@code watch} changes the state instead.
   */
  void noteCommit() {
    if (!flushesInCommit) {
      noteCommitMayBeSent();
    }
  }

  private void noteCommitMayBeSent() {
    if (state == State.UNCOMMITTED) {
      state = State.MAY_HAVE_COMMITTED;
    }
  }

  /** Remembers the method's exception, since a failed rollback would replace it with its own. */
  void noteFailure(Throwable failure) {
    this.failure = failure;
  }

  @Override
  public void afterCompletion(int status) {
    if (status == STATUS_COMMITTED || state == State.MAY_HAVE_COMMITTED) {
      return;
    }

    // A rollback can succeed on a broken connection, so ping the database to find out. Skip that if
    // the rollback has succeeded after an exception that is not a disconnect.
    boolean hasRollbackFailed = status == STATUS_UNKNOWN;
    boolean isSuspect = hasRollbackFailed || failure == null || isDisconnect(failure);

    if (isSuspect && !responds()) {
      state =
          hasRollbackFailed
              ? State.DISCONNECTED_AFTER_FAILED_ROLLBACK
              : State.DISCONNECTED_AFTER_ROLLBACK;
      loss = findLoss();
    }
  }

  private boolean responds() {
    try {
      return connection.isValid(PING_TIMEOUT_SECONDS);
    } catch (SQLException e) {
      return false;
    }
  }

  private @Nullable LockLostException findLoss() {
    try {
      hold.check();
      return null;
    } catch (LockLostException e) {
      return e;
    }
  }

  /** Returns the exception for the caller, given the one with which the transaction has ended. */
  RuntimeException explain(RuntimeException thrown) {
    // After a failed rollback, the method's exception need not be a database error: Hibernate 7's
    // find returns null on a broken connection.
    boolean hasEnded =
        switch (state) {
          case UNCOMMITTED, MAY_HAVE_COMMITTED -> false;
          case DISCONNECTED_AFTER_ROLLBACK -> isDisconnect(thrown) || isDisconnect(failure);
          case DISCONNECTED_AFTER_FAILED_ROLLBACK -> true;
        };

    // A pool closes the connection after a statement's timeout, which the caller should see.
    boolean hasTimedOut = isTimeout(thrown) || isTimeout(failure);

    if (!hasEnded || hasTimedOut || thrown instanceof LockLostException) {
      return thrown;
    }

    LockLostException explained =
        new LockLostException(
            loss == null ? hold.name() : loss.name(),
            loss == null ? LossReason.OTHER : loss.reason(),
            "the database connection of its fence ended, as by an idle timeout, and nothing was"
                + " committed",
            loss == null ? Instant.now().truncatedTo(ChronoUnit.MILLIS) : loss.time());

    explained.initCause(thrown);
    if (failure != null && !failure.equals(thrown)) {
      explained.addSuppressed(failure);
    }
    return explained;
  }

  private static boolean isDisconnect(@Nullable Throwable failure) {
    return sqlErrors(failure).stream()
        .map(error -> String.valueOf(error.getSQLState()))
        .anyMatch(state ->
            state.startsWith(CONNECTION_ERROR_CLASS) || SESSION_ENDED_STATES.contains(state));
  }

  private static boolean isTimeout(@Nullable Throwable failure) {
    return sqlErrors(failure).stream().anyMatch(SQLTimeoutException.class::isInstance);
  }

  private static List<SQLException> sqlErrors(@Nullable Throwable failure) {
    Set<Throwable> seen = Collections.newSetFromMap(new IdentityHashMap<>());
    List<SQLException> errors = new ArrayList<>();

    for (Throwable each = failure; each != null && seen.add(each); each = each.getCause()) {
      if (each instanceof SQLException error) {
        errors.add(error);
      }
    }
    return errors;
  }
}
