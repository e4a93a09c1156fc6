package dev.leasehold.spring;

import dev.leasehold.Hold;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Ties transactions to locks: none commits after a loss, and none outlives its lock. */
final class TransactionGuard implements BeanPostProcessor, TransactionExecutionListener {
  @Override
  public Object postProcessBeforeInitialization(Object bean, String beanName) {
    if (bean instanceof AbstractPlatformTransactionManager manager) {
      // The application's collection may be immutable, or shared with another manager.
      List<TransactionExecutionListener> listeners =
          new ArrayList<>(manager.getTransactionExecutionListeners());
      listeners.add(this);
      manager.setTransactionExecutionListeners(listeners);
    }
    return bean;
  }

  /** Guards a transaction that begins inside a {@link Locked} method. */
  @Override
  public void afterBegin(TransactionExecution transaction, @Nullable Throwable failure) {
    List<Hold> holds = CurrentLock.holds();
    if (failure == null && !holds.isEmpty() && isActive()) {
      register(holds, () -> {});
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
