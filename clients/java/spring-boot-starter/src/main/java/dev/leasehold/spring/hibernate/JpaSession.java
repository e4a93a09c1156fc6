package dev.leasehold.spring.hibernate;

import java.util.List;
import java.util.Optional;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * What a locked method needs from this thread's JPA session. Only Hibernate offers it, and without
 * Hibernate every method does nothing. It is public only for the starter, and is not part of the
 * API.
 */
public interface JpaSession {
  JpaSession NONE = new JpaSession() {};

  boolean HAS_HIBERNATE =
      isPresent("org.springframework.orm.jpa.EntityManagerHolder")
          && isPresent("org.hibernate.Session");

  static JpaSession of(TransactionManager manager) {
    return HAS_HIBERNATE && manager instanceof ResourceTransactionManager resources
        ? ofResource(TransactionSynchronizationManager.getResource(resources.getResourceFactory()))
        : NONE;
  }

  /** Returns the sessions that Spring has bound to this thread. */
  static List<JpaSession> all() {
    return TransactionSynchronizationManager.getResourceMap().values().stream()
        .map(JpaSession::ofResource)
        .filter(session -> !session.equals(NONE))
        .toList();
  }

  /** Returns the session of a resource that Spring has bound to this thread. */
  static JpaSession ofResource(@Nullable Object resource) {
    return HAS_HIBERNATE ? HibernateSession.of(resource) : NONE;
  }

  /** Watches each factory, so that its later sessions have the history that a refresh needs. */
  static void watchAll(BeanFactory beans) {
    if (HAS_HIBERNATE) {
      HibernateSession.watchAll(beans);
    }
  }

  private static boolean isPresent(String className) {
    return ClassUtils.isPresent(className, JpaSession.class.getClassLoader());
  }

  /** Watches this session's factory, which the start-up may have left out. */
  default void watch() {}

  /** Returns whether a transaction has begun, but takes its connection at its first statement. */
  default boolean awaitsConnection() {
    return false;
  }

  /**
   * Ends the snapshot of the reads outside of a transaction. Without auto-commit, the first of them
   * has begun a transaction in the database, which Spring's next one would continue.
   */
  default void endImplicitTransaction() {}

  /** Returns whether the session manages any entity. This installs nothing in Hibernate. */
  default boolean hasEntities() {
    return false;
  }

  /** Keeps the transaction from reading the second-level cache and the query cache. */
  default void bypassCaches() {}

  /**
   * Gives the session's entities the database's values. Reports what may still be out of date,
   * which includes the call's detached arguments.
   *
   * @param doubts receives each reason why data may be out of date
   * @param advice receives a warning about the cost
   */
  default void refresh(MethodInvocation call, Consumer<OldData> doubts, Consumer<String> advice) {}

  /**
   * Refreshes the session for the work under a lock that was taken by hand. That work may use any
   * entity, so a collection that the request has filtered is reported when it is loaded again.
   */
  default void refreshByHand(String lock, Consumer<OldData> doubts, Consumer<String> advice) {}

  /**
   * Is called before a refresh that ends before any current transaction does. Returns the step that
   * gives the caller its own view of the entities back.
   */
  default Runnable limitRefresh() {
    return () -> {};
  }

  /** Returns whether a transaction of this session is open. Its completion ends each refresh. */
  default boolean isInTransaction() {
    return false;
  }

  /** Returns a test of whether the session has unflushed changes that it does not have now. */
  default BooleanSupplier watchChanges() {
    return () -> false;
  }

  /** Returns a test of whether the entities that the session has now were looked up or changed. */
  default BooleanSupplier watchOldEntities() {
    return () -> false;
  }

  /** Adds a callback that gets the SQL of each statement until the transaction ends. */
  default void observeStatements(Consumer<String> callback) {}

  /** Returns the callback that tells a later refresh about this transaction's JDBC statements. */
  default Optional<Consumer<String>> jdbcListener() {
    return Optional.empty();
  }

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
