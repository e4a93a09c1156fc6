package dev.leasehold.spring;

import dev.leasehold.Fence;
import dev.leasehold.Hold;
import dev.leasehold.LockLostException;
import java.lang.reflect.Method;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A transaction that began inside a {@link Locked} method, and the fences that it has written. */
final class LockedTransaction implements TransactionSynchronization {
  /** The innermost of this thread's transactions that has not completed. */
  private static final ThreadLocal<LockedTransaction> CURRENT = new ThreadLocal<>();

  private final @Nullable LockedTransaction outer = CURRENT.get();
  private final TransactionManager manager;
  private final TransactionExecution execution;
  private final List<Hold> holds;

  /** The locks whose fence is certainly in force. */
  private final Set<String> fenced = new HashSet<>();

  /** The locks whose row may be locked. MySQL keeps it locked after a rollback to a savepoint. */
  private final Set<String> rows = new HashSet<>();

  private @Nullable String databaseId;
  private @Nullable LockLostException rejection;
  private boolean isSuspended;

  private LockedTransaction(
      TransactionManager manager, TransactionExecution execution, List<Hold> holds) {
    this.manager = manager;
    this.execution = execution;
    this.holds = holds;
  }

  /** Tracks the transaction that this thread has just begun under these holds. */
  static void track(TransactionManager manager, TransactionExecution execution, List<Hold> holds) {
    LockedTransaction transaction = new LockedTransaction(manager, execution, holds);

    TransactionSynchronizationManager.registerSynchronization(transaction);
    CURRENT.set(transaction);
  }

  /** Notes that a rollback to a savepoint may have undone fences. Repeating one is harmless. */
  static void forgetFences() {
    for (LockedTransaction each = CURRENT.get(); each != null; each = each.outer) {
      each.fenced.clear();
    }
  }

  /** Fences the locks of a method in this thread's transaction, or throws if that is not safe. */
  static void fence(Method method, Hold hold, Findings findings) {
    LockedTransaction transaction = CURRENT.get();
    List<String> names = List.copyOf(hold.tokens().keySet());

    if (!TransactionGuard.isActive()) {
      throw cannotFence(
          method,
          "a transaction around the whole method: add @Transactional, with a transaction manager."
              + " A Spring Data repository begins its own too late, so fence the service that calls it");
    }
    if (TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
      throw cannotFence(method, "a read-write transaction, but this one is read-only");
    }

    if (transaction == null
        || !transaction.isInUse()
        || !HoldGroup.missing(names, transaction.holds).isEmpty()) {
      throw cannotFence(
          method,
          "an open transaction that began under its lock, but it has joined its caller's:"
              + " put @Locked(fence = true) on the outermost transactional method, or use REQUIRES_NEW");
    }

    if (!transaction.fenced.containsAll(names)) {
      transaction.reportEarlierReads(method, findings);
      transaction.write(method, hold.fences().values());
    }
  }

  /** Whether they matter depends on what the method reads, so this only warns. */
  private void reportEarlierReads(Method method, Findings findings) {
    if (holds.size() < CurrentLock.holds().size()) {
      findings.reportSuspicion(
          method,
          "its transaction began in a caller without fence = true, and an earlier read there can"
              + " make this method see old data: fence that caller");
    } else if (TransactionDatabase.hasCachedEntities(manager)) {
      findings.reportSuspicion(
          method,
          "JPA has entities from before the fence, and would not read them again, so an update can"
              + " be lost: set spring.jpa.open-in-view=false");
    }
  }

  private boolean isInUse() {
    return !isSuspended && DeclaredTransaction.mayBe(this);
  }

  private void write(Method method, Collection<Fence> fences) {
    List<Fence> missing = fences.stream().filter(it -> !fenced.contains(it.name())).toList();
    List<String> names = missing.stream().map(Fence::name).toList();

    TransactionDatabase database =
        TransactionDatabase.of(manager)
            .orElseThrow(
                () ->
                    cannotFence(
                        method,
                        "a JDBC connection, which "
                            + manager.getClass().getName()
                            + " does not expose"));
    databaseId = database.id();
    rejectSelfDeadlock(method, names);

    try {
      rows.addAll(names);
      database.write(missing);
      fenced.addAll(names);
    } catch (LockLostException stale) {
      rejection = stale;
      throw stale;
    }
  }

  /**
   * Skipping the statement would not be safe: the database may have ended the suspended
   * transaction, as its idle timeout does during a pause.
   */
  private void rejectSelfDeadlock(Method method, List<String> names) {
    for (LockedTransaction other = outer; other != null; other = other.outer) {
      if (Objects.equals(other.databaseId, databaseId)
          && !Collections.disjoint(other.rows, names)) {
        throw cannotFence(
            method,
            "a row that its caller's suspended transaction has locked, so it would wait for itself:"
                + " join that transaction, or call the method after its commit");
      }
    }
  }

  private static IllegalStateException cannotFence(Method method, String requirement) {
    return new IllegalStateException(
        Findings.describeMistake(method, "fence = true needs " + requirement));
  }

  /** The application's after-commit callbacks must find this transaction completed. */
  @Override
  public int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  @Override
  public void suspend() {
    isSuspended = true;
  }

  @Override
  public void resume() {
    isSuspended = false;
  }

  @Override
  public void savepointRollback(Object savepoint) {
    forgetFences();
  }

  /** On MySQL, a caller that has caught the rejection could otherwise commit. */
  @Override
  public void beforeCommit(boolean readOnly) {
    if (rejection != null) {
      throw rejection;
    }
  }

  @Override
  public void afterCommit() {
    stopTracking();
  }

  @Override
  public void afterCompletion(int status) {
    stopTracking();
  }

  private void stopTracking() {
    if (outer == null) {
      CURRENT.remove();
    } else if (equals(CURRENT.get())) {
      CURRENT.set(outer);
    }
  }

  /** The transaction of the innermost transactional method, which only subclasses can see. */
  private abstract static class DeclaredTransaction extends TransactionAspectSupport {
    /** With two transaction managers, a method can join a transaction that is not the innermost. */
    @SuppressWarnings("ReferenceEquality")
    static boolean mayBe(LockedTransaction transaction) {
      TransactionInfo declared = currentTransactionInfo();

      return declared == null
          || !declared.hasTransaction()
          || declared.getTransactionStatus() == transaction.execution
          || declared.getTransactionManager() == transaction.manager;
    }
  }
}
