package dev.leasehold.spring;

import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * What a fence needs from this thread's JPA session. Only Hibernate offers it, and without
 * Hibernate every method does nothing.
 */
interface JpaSession {
  JpaSession NONE = new JpaSession() {};

  /**
   * {@code TableDetails} is the newest class of Hibernate that the starter uses, so a version
   * without it counts as absent.
   */
  boolean HAS_HIBERNATE =
      isPresent("org.springframework.orm.jpa.EntityManagerHolder")
          && isPresent("org.hibernate.metamodel.mapping.TableDetails");

  static JpaSession of(TransactionManager manager) {
    return HAS_HIBERNATE && manager instanceof ResourceTransactionManager resources
        ? ofResource(TransactionSynchronizationManager.getResource(resources.getResourceFactory()))
        : NONE;
  }

  /** Returns the session of a resource that Spring has bound to this thread. */
  static JpaSession ofResource(@Nullable Object resource) {
    return HAS_HIBERNATE ? HibernateSession.of(resource) : NONE;
  }

  private static boolean isPresent(String className) {
    return ClassUtils.isPresent(className, JpaSession.class.getClassLoader());
  }

  /** Returns whether a transaction has begun, but takes its connection at its first statement. */
  default boolean awaitsConnection() {
    return false;
  }

  /**
   * Ends the snapshot of the reads outside of a transaction. Without auto-commit, the first of them
   * has begun a transaction in the database, which Spring's next one would continue.
   */
  default void endImplicitTransaction() {}

  /** Keeps the transaction from reading the second-level cache and the query cache. */
  default void bypassCaches() {}

  /**
   * Takes over what other writers have changed in the session's entities. Reports what may still be
   * out of date, which includes the call's detached arguments.
   */
  default void refresh(MethodInvocation call, Findings findings) {}

  /** Keeps a later refresh from taking this transaction's JDBC writes for another writer's. */
  default void watchWrites(TransactionDatabase database) {}

  /** Adds a callback that runs before each statement of the session. */
  default void beforeStatement(Runnable callback) {}

  /**
   * Adds a callback that runs between the transaction's last flush and its commit. Returns false if
   * it will never run.
   */
  default boolean afterLastFlush(Runnable callback) {
    return false;
  }
}
