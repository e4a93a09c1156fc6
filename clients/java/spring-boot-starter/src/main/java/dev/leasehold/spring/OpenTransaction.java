package dev.leasehold.spring;

import dev.leasehold.LockLostException;
import dev.leasehold.internal.TransactionHook.Keeper;
import dev.leasehold.spring.hibernate.JpaSession;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A transaction in which a lock was acquired. It passes its statements to the running {@link
 * ManualSection}s, and keeps the locks of those that have written. Only its thread uses it.
 */
final class OpenTransaction implements TransactionSynchronization {
  /** That of this thread's transaction, unless it is suspended. */
  private static final ThreadLocal<OpenTransaction> CURRENT = new ThreadLocal<>();

  private final List<ManualSection> sections = new ArrayList<>();
  private final Set<Keeper> kept = new HashSet<>();

  /** The locks that a {@link Locked} method has acquired, and leaves to this transaction. */
  private final Set<String> ofMethods = new HashSet<>();

  /** The locks that were taken by hand, and are newer than the snapshot. */
  private final Set<String> lateLocks = new HashSet<>();

  private boolean isObserved;
  private boolean mayMissWrites;
  private boolean hasOnlyRefreshed;
  private boolean hasCompleted;
  private @Nullable RuntimeException rejection;

  private OpenTransaction() {}

  /** Call it only in a transaction. */
  static OpenTransaction current() {
    if (CURRENT.get() == null) {
      OpenTransaction transaction = new OpenTransaction();
      TransactionSynchronizationManager.registerSynchronization(transaction);
      CURRENT.set(transaction);
    }
    return CURRENT.get();
  }

  /** Returns whether one of these locks is held only because a method has left it behind. */
  static boolean keepsForMethod(List<String> names) {
    return CURRENT.get() != null && !Collections.disjoint(CURRENT.get().ofMethods, names);
  }

  /** Returns whether this thread's transaction has run no statement but those of refreshes. */
  static boolean hasOnlyRefreshed() {
    return CURRENT.get() != null && CURRENT.get().hasOnlyRefreshed;
  }

  /** Notes that the application has run no statement so far. */
  void noteUnused() {
    hasOnlyRefreshed = !mayMissWrites;
  }

  void addOfMethod(List<String> names) {
    ofMethods.addAll(names);
  }

  boolean isOlderThan(List<String> names) {
    return !Collections.disjoint(lateLocks, names);
  }

  void addLateLocks(Collection<String> names) {
    lateLocks.addAll(names);
  }

  void add(ManualSection section) {
    if (!isObserved) {
      isObserved = true;
      JpaSession.all().forEach(session -> session.observeStatements(this::onStatement));
      mayMissWrites = JoinedTransactions.HAS_JDBC && !JoinedConnections.observe(this::onStatement);
    }

    sections.add(section);
  }

  void remove(ManualSection section) {
    sections.remove(section);
  }

  private void onStatement(String sql) {
    hasOnlyRefreshed = false;

    sections.removeIf(ManualSection::isAbandoned);
    sections.forEach(section -> section.onStatement(sql));
  }

  boolean mayMissWrites() {
    return mayMissWrites;
  }

  boolean hasCompleted() {
    return hasCompleted;
  }

  /** Keeps a mutex until this transaction has completed. */
  void keep(Keeper keeper) {
    if (!kept.contains(keeper) && keeper.keep()) {
      kept.add(keeper);
    }
  }

  /** Returns whether this thread's transaction keeps a lock until it completes. */
  static boolean keepsLocks() {
    OpenTransaction current = CURRENT.get();
    return current != null && !(current.kept.isEmpty() && current.ofMethods.isEmpty());
  }

  /** The application may catch a rejection, so the commit throws it again. */
  void failCommit(RuntimeException failure) {
    rejection = failure;
  }

  /** The application's own callbacks may need the locks, as on another thread. */
  @Override
  public int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  @Override
  public void suspend() {
    CURRENT.remove();
  }

  @Override
  public void resume() {
    CURRENT.set(this);
  }

  @Override
  public void beforeCommit(boolean readOnly) {
    if (rejection != null) {
      throw rejection;
    }
    kept.forEach(Keeper::check);
  }

  @Override
  public void afterCommit() {
    complete();
  }

  @Override
  public void afterCompletion(int status) {
    complete();
    CURRENT.remove();
  }

  private void complete() {
    hasCompleted = true;
    sections.clear();

    for (Keeper keeper : kept) {
      try {
        keeper.letGo();
      } catch (LockLostException loss) {
        LogFactory.getLog(OpenTransaction.class)
            .warn(loss.getMessage() + "; its transaction has completed already");
      }
    }
    kept.clear();
  }
}
