package dev.leasehold.spring;

import dev.leasehold.Fence;
import dev.leasehold.Hold;
import dev.leasehold.InvalidRequestException;
import dev.leasehold.LockLostException;
import dev.leasehold.spring.hibernate.JpaSession;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A transaction that began inside a {@link Locked} method, and the fences that it has written.
 *
 * <p>{@code TransactionGuard} creates one for each such transaction, and {@code FenceAdvisor} calls
 * {@code fence} for each fenced method. A thread's transactions form a stack through {@code outer},
 * as with REQUIRES_NEW. Only that thread uses them.
 *
 * <p>A <em>fence</em> writes a lock's token to that lock's row in {@code leasehold_fence}, and
 * fails if a newer holder has written. The row then stays locked until the transaction ends.
 */
final class LockedTransaction implements TransactionSynchronization {
  /** The innermost of this thread's transactions that has not completed. */
  private static final ThreadLocal<LockedTransaction> CURRENT = new ThreadLocal<>();

  private static final String ATTRIBUTE = LockedTransaction.class.getName();

  private final @Nullable LockedTransaction outer = CURRENT.get();
  private final TransactionManager manager;
  private final TransactionExecution execution;

  /** The holds that the thread had when the transaction began. Only their locks can be fenced. */
  private final List<Hold> holds;

  /** The locks whose fence is certainly in force. */
  private final Set<String> fenced = new HashSet<>();

  /**
   * The locks whose row this transaction may have locked. Unlike {@code fenced}, it survives a
   * rollback to a savepoint, after which MySQL keeps the row locked.
   */
  private final Set<String> rows = new HashSet<>();

  private @Nullable String databaseId;

  /** Null until the first fence. */
  private @Nullable DisconnectDetector disconnectDetector;

  /** The failure of a fence, which is thrown again before the commit. */
  private @Nullable RuntimeException rejection;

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

  /** Returns whether this thread's transaction may choose its database at its first statement. */
  static boolean choosesDatabaseLater() {
    LockedTransaction transaction = CURRENT.get();
    if (transaction == null || transaction.disconnectDetector != null) {
      return false;
    }

    return TransactionDatabase.of(transaction.manager)
        .filter(database -> database.mayBeChosenLater(JpaSession.of(transaction.manager)))
        .isPresent();
  }

  /** Fences the locks of a method in this thread's transaction, or throws if that is not safe. */
  static void fence(MethodInvocation call, Hold hold, Findings findings) {
    Method method = call.getMethod();
    if (!TransactionGuard.isActive()) {
      throw cannotFence(
          method,
          "a transaction around the whole method: add @Transactional, with a transaction manager."
              + " A Spring Data repository begins its own too late, so fence the service that calls it");
    }

    if (TestTransactions.isCurrent()) {
      skipFenceInTest(call, findings);
      return;
    }

    LockedTransaction current = CURRENT.get();
    LockedTransaction transaction = current != null && current.isInUse() ? current : null;
    if (TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
      throw rejectReadOnly(method, transaction);
    }

    List<String> names = List.copyOf(hold.tokens().keySet());
    if (transaction != null && transaction.fenced.containsAll(names)) {
      return;
    }
    if (transaction == null || !HoldGroup.missing(names, transaction.holds).isEmpty()) {
      throw rejectJoined(method, transaction, describeCaller());
    }

    transaction.addFences(call, hold, findings);
  }

  /**
   * A test's transaction begins before any lock, so no fence can protect it. The statement would
   * also keep the row locked until the test ends, and block the test's other transactions.
   */
  private static void skipFenceInTest(MethodInvocation call, Findings findings) {
    Optional<String> caller = TestTransactions.transactionalCaller(call);
    if (caller.isPresent()) {
      throw rejectJoined(call.getMethod(), null, "its caller " + caller.get());
    }

    findings.advise(
        "in the transaction of a @Transactional test, fence = true only takes the lock: it rejects"
            + " no stale holder, refreshes no JPA entity, and does not check that the method begins"
            + " a read-write transaction. To cover these, add a test without @Transactional");
  }

  private static IllegalStateException rejectReadOnly(
      Method method, @Nullable LockedTransaction transaction) {
    if (transaction != null && !transaction.beganInCaller()) {
      return cannotFence(method, "a read-write transaction, but this one is read-only");
    }

    return cannotFence(
        method,
        "a read-write transaction, but it has joined the read-only one of %s: call the method outside of it"
            .formatted(describeCaller()));
  }

  private static IllegalStateException rejectJoined(
      Method method, @Nullable LockedTransaction transaction, String caller) {
    boolean isCallerFenced = transaction != null && !transaction.rows.isEmpty();
    String remedy =
        isCallerFenced
            ? "that one is fenced by other locks, so list all of them in its @Locked(names = {...})"
            : "move the lock outward, by putting @Locked(fence = true) on the outermost"
                + " transactional method. Use REQUIRES_NEW only in an after-commit listener, since"
                + " it takes a second connection from the pool";

    return cannotFence(
        method,
        "an open transaction that began under its lock, but it has joined that of %s: %s"
            .formatted(caller, remedy));
  }

  /** Spring names a declared transaction after its method. */
  private static String describeCaller() {
    String name = TransactionSynchronizationManager.getCurrentTransactionName();
    return name == null ? "its caller" : "its caller " + name;
  }

  /** Returns whether the method that is being fenced can be running in this transaction. */
  private boolean isInUse() {
    return !isSuspended && DeclaredTransaction.mayBe(this);
  }

  /** Returns whether a further locked method was entered after the transaction had begun. */
  private boolean beganInCaller() {
    return holds.size() < CurrentLock.holds().size();
  }

  private void addFences(MethodInvocation call, Hold hold, Findings findings) {
    Method method = call.getMethod();
    JpaSession session = JpaSession.of(manager);
    reportEarlierReads(method, findings);

    // The first fence sets the transaction up. With a lazy routing data source, its statement also
    // chooses the database, so RoutingGuard checks that the method's statements go to the same one.
    TransactionDatabase database = requireDatabase(method);
    Optional<Routing> routing = Optional.empty();
    boolean isFirstFence = disconnectDetector == null;
    if (isFirstFence) {
      routing = database.routing(session);
      disconnectDetector = DisconnectDetector.watch(database, session, hold);
      session.bypassCaches();
    }

    write(method, hold, database);
    refresh(session, call, findings);

    if (isFirstFence) {
      session.jdbcListener().ifPresent(database::beforeStatement);
    }
    if (routing.isPresent()) {
      Routing.warn(findings);
      RoutingGuard.watch(method, routing.get(), database, session);
    }
  }

  /**
   * Reports reads that may precede the fence. They matter only if the method relies on their data,
   * so by default this only warns.
   */
  private void reportEarlierReads(Method method, Findings findings) {
    if (beganInCaller()) {
      findings.reportSuspicion(
          method,
          "its transaction began in a caller without fence = true, and an earlier read there can"
              + " make this method see old data: fence that caller");
    }
  }

  private TransactionDatabase requireDatabase(Method method) {
    String requirement = "a JDBC connection, which " + manager.getClass().getName();

    return TransactionDatabase.of(manager)
        .orElseThrow(() -> cannotFence(method, requirement + " does not expose"));
  }

  private void write(Method method, Hold hold, TransactionDatabase database) {
    List<Fence> missing =
        hold.fences().values().stream().filter(fence -> !fenced.contains(fence.name())).toList();
    List<String> names = missing.stream().map(Fence::name).toList();

    databaseId = database.id();
    rejectSelfDeadlock(method, names);

    try {
      rows.addAll(names);
      database.write(missing);
      fenced.addAll(names);
    } catch (LockLostException | InvalidRequestException e) {
      rejection = e;
      throw e;
    }
  }

  /**
   * Reads JPA's entities again, since those from before the fence may lack the previous holder's
   * writes. After a failure, some are still old, so nothing may commit.
   */
  private void refresh(JpaSession session, MethodInvocation call, Findings findings) {
    try {
      // Start-up misses a factory that is no bean.
      session.watch();
      session.refresh(
          call, data -> findings.reportOldData(call.getMethod(), data), findings::advise);
    } catch (RuntimeException e) {
      rejection = e;
      throw e;
    }
  }

  /**
   * Throws if a suspended transaction of this thread has locked one of the fence's rows, since the
   * statement would wait for it. Skipping the statement would not be safe: the database may have
   * ended the suspended transaction, as its idle timeout does during a pause.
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

  /** Notes the exception of a fenced method, before Spring rolls its transaction back. */
  static void noteFailure(Throwable failure) {
    LockedTransaction transaction = CURRENT.get();
    if (transaction != null && transaction.disconnectDetector != null) {
      transaction.disconnectDetector.noteFailure(failure);
    }
  }

  /** Notes that Spring begins to commit one of this thread's transactions. */
  static void noteCommit(TransactionExecution execution) {
    for (LockedTransaction each = CURRENT.get(); each != null; each = each.outer) {
      if (each.execution.equals(execution) && each.disconnectDetector != null) {
        each.disconnectDetector.noteCommit();
      }
    }
  }

  /** Lets {@link #explain} find this thread's transaction after it has completed. */
  static void attachTo(MethodInvocation call) {
    if (call instanceof ProxyMethodInvocation invocation) {
      invocation.setUserAttribute(ATTRIBUTE, CURRENT.get());
    }
  }

  /** Returns the exception for the caller, given the one with which a fenced method has ended. */
  static RuntimeException explain(MethodInvocation call, RuntimeException thrown) {
    if (call instanceof ProxyMethodInvocation invocation
        && invocation.getUserAttribute(ATTRIBUTE) instanceof LockedTransaction transaction
        && transaction.disconnectDetector != null) {
      return transaction.disconnectDetector.explain(thrown);
    }
    return thrown;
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

  /**
   * The rollback may undo fences, and repeating one is harmless. With two transaction managers, the
   * savepoint can belong to an outer transaction, which Spring does not notify.
   */
  @Override
  public void savepointRollback(Object savepoint) {
    for (LockedTransaction each = CURRENT.get(); each != null; each = each.outer) {
      each.fenced.clear();
    }
  }

  /**
   * Throws the fence's failure again. On MySQL, a failed statement does not abort the transaction,
   * so a caller that has caught the exception could otherwise commit.
   */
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

  /**
   * Reads the transaction of the innermost transactional method. It is a subclass only because
   * Spring's accessor is protected.
   */
  private abstract static class DeclaredTransaction extends TransactionAspectSupport {
    /**
     * Returns false if that method certainly uses another transaction. With two transaction
     * managers, a method can join a transaction that is not the innermost.
     */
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
