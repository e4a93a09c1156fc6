package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.spring.hibernate.JpaSession;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Ties transactions to locks: none commits after a loss, and none outlives its lock.
 *
 * <p>As a post-processor, it adds a listener to each transaction manager, for the transactions that
 * begin under a lock. If a locked method runs inside its caller's transaction, {@code LockedCall}
 * uses {@code register} to postpone the release.
 */
final class TransactionGuard implements BeanPostProcessor {
  @Override
  public Object postProcessBeforeInitialization(Object bean, String beanName) {
    if (bean instanceof AbstractPlatformTransactionManager manager) {
      // The application's collection may be immutable, or shared with another manager.
      List<TransactionExecutionListener> listeners =
          new ArrayList<>(manager.getTransactionExecutionListeners());
      listeners.add(new Listener(manager));
      manager.setTransactionExecutionListeners(listeners);
    }
    return bean;
  }

  /** Guards the transactions that begin inside a {@link Locked} method. */
  private static final class Listener implements TransactionExecutionListener {
    private final TransactionManager manager;

    Listener(TransactionManager manager) {
      this.manager = manager;
    }

    /**
     * Ends the snapshot of earlier reads, which may precede the lock. That takes a commit, so it
     * must come before the new transaction's set-up executes anything.
     */
    @Override
    public void beforeBegin(TransactionExecution transaction) {
      if (!CurrentLock.holds().isEmpty()) {
        JpaSession.of(manager).endImplicitTransaction();
      }
    }

    @Override
    public void afterBegin(TransactionExecution transaction, @Nullable Throwable failure) {
      if (failure == null && transaction.isNewTransaction()) {
        TestTransactions.noteBegin();
        if (isActive()) {
          SuspendedTransactions.watchCurrent();
        }
      }

      List<Hold> holds = CurrentLock.holds();
      if (failure != null || holds.isEmpty() || !isActive()) {
        return;
      }

      register(holds, () -> {});

      // Spring also reports a savepoint as the beginning of a transaction.
      if (transaction.isNewTransaction()) {
        LockedTransaction.track(manager, transaction, holds);
      }
    }

    @Override
    public void beforeCommit(TransactionExecution transaction) {
      LockedTransaction.noteCommit(transaction);
    }
  }

  /** Returns whether this thread is in a transaction. */
  static boolean isActive() {
    return TransactionSynchronizationManager.isSynchronizationActive()
        && TransactionSynchronizationManager.isActualTransactionActive();
  }

  /** Makes this thread's transaction roll back if a hold was lost, and then run a callback. */
  static void register(List<Hold> holds, Runnable afterCompletion) {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void beforeCommit(boolean readOnly) {
            holds.forEach(Hold::check);
          }

          @Override
          public void afterCompletion(int status) {
            afterCompletion.run();
          }
        });
  }
}
