package dev.leasehold.spring;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.function.BooleanSupplier;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Remembers the transactions that this thread has suspended, as for REQUIRES_NEW. Spring hides
 * them, but they keep their rows and locks while the thread waits.
 */
final class SuspendedTransactions implements TransactionSynchronization {
  private static final SuspendedTransactions INSTANCE = new SuspendedTransactions();

  /** For each, a test of whether it may block others. It is null if there is none. */
  private static final ThreadLocal<Deque<BooleanSupplier>> SUSPENDED = new ThreadLocal<>();

  private SuspendedTransactions() {}

  /** Is called when a transaction has begun. */
  static void watchCurrent() {
    TransactionSynchronizationManager.registerSynchronization(INSTANCE);
  }

  /** Returns whether any transaction of this thread has rows or locks that others may wait for. */
  static boolean mayBlockOthers() {
    Deque<BooleanSupplier> suspended = SUSPENDED.get();

    return testOfCurrent().getAsBoolean()
        || (suspended != null && suspended.stream().anyMatch(BooleanSupplier::getAsBoolean));
  }

  private static BooleanSupplier testOfCurrent() {
    if (!TransactionGuard.isActive() || TestTransactions.isCurrent()) {
      return () -> false;
    }
    if (OpenTransaction.keepsLocks()) {
      return () -> true;
    }
    return JoinedTransactions.HAS_JDBC ? JoinedConnections.testForLockedRows() : () -> false;
  }

  /** The other synchronizations hide their state when they are suspended. */
  @Override
  public int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  @Override
  public void suspend() {
    if (SUSPENDED.get() == null) {
      SUSPENDED.set(new ArrayDeque<>());
    }
    SUSPENDED.get().push(testOfCurrent());
  }

  @Override
  public void resume() {
    SUSPENDED.get().pop();
    if (SUSPENDED.get().isEmpty()) {
      SUSPENDED.remove();
    }
  }
}
