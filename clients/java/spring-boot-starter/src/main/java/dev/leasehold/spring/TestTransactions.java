package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.util.Optional;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/**
 * Tells the transaction of a {@code @Transactional} test from those of the application. It uses
 * reflection, since spring-test is not a dependency.
 */
final class TestTransactions {
  private static final @Nullable Method IS_ACTIVE = findIsActive();
  private static final String CALLER_ATTRIBUTE = TestTransactions.class.getName();

  /** Marks a transaction that began during that of a test, as with REQUIRES_NEW. */
  private static final TransactionSynchronization OF_APPLICATION =
      new TransactionSynchronization() {};

  private TestTransactions() {}

  private static @Nullable Method findIsActive() {
    try {
      return Class.forName("org.springframework.test.context.transaction.TestTransaction")
          .getMethod("isActive");
    } catch (ReflectiveOperationException withoutSpringTest) {
      return null;
    }
  }

  /** Returns whether Spring's test framework manages this thread's innermost transaction. */
  static boolean isCurrent() {
    return isDuringTestTransaction()
        && !TransactionSynchronizationManager.getSynchronizations().contains(OF_APPLICATION);
  }

  /** Notes a new transaction. The test's own is not marked, since it becomes active only later. */
  static void noteBegin() {
    if (isDuringTestTransaction()) {
      TransactionSynchronizationManager.registerSynchronization(OF_APPLICATION);
    }
  }

  /** This also holds while that transaction is suspended, and on threads that the test starts. */
  private static boolean isDuringTestTransaction() {
    return IS_ACTIVE != null
        && TransactionGuard.isActive()
        && Boolean.TRUE.equals(ReflectionUtils.invokeMethod(IS_ACTIVE, null));
  }

  /** Is called before a fenced method acquires a lock, and so outside of its own transaction. */
  static void noteCaller(MethodInvocation call) {
    if (isCurrent() && call instanceof ProxyMethodInvocation invocation) {
      invocation.setUserAttribute(CALLER_ATTRIBUTE, TransactionalMethod.innermost());
    }
  }

  /** Returns the caller that, without the test, would have a transaction before the call's lock. */
  static Optional<String> transactionalCaller(MethodInvocation call) {
    return call instanceof ProxyMethodInvocation invocation
        ? Optional.ofNullable((String) invocation.getUserAttribute(CALLER_ATTRIBUTE))
        : Optional.empty();
  }

  /** It is a subclass only because Spring's accessor is protected. */
  private abstract static class TransactionalMethod extends TransactionAspectSupport {
    /** Returns the name of the innermost transactional method, if that needs a transaction. */
    static @Nullable String innermost() {
      TransactionInfo method = currentTransactionInfo();
      if (method == null) {
        return null;
      }

      TransactionAttribute declared = method.getTransactionAttribute();
      boolean needsTransaction =
          declared != null
              && declared.getPropagationBehavior() != TransactionDefinition.PROPAGATION_SUPPORTS;
      return needsTransaction ? method.getJoinpointIdentification() : null;
    }
  }
}
