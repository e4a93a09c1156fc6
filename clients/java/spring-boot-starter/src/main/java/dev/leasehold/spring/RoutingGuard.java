package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.JpaSession;
import java.lang.reflect.Method;
import java.util.Objects;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Rolls a transaction back if it is routed to another database after the fence.
 *
 * <p>A lazy routing data source chooses the database at a transaction's first statement, which is
 * now the fence. If the key names another database at the application's own first statement, that
 * statement would silently run in the wrong one. Later statements are not checked, since they could
 * not change the database without a fence either.
 */
final class RoutingGuard implements TransactionSynchronization {
  private final Method method;
  private final Routing routing;
  private final @Nullable Object fencedKey;
  private final @Nullable Object fencedTarget;

  private @Nullable IllegalStateException rejection;
  private boolean isCommitting;

  /** Whether the first statement was checked, or the transaction is over. */
  private boolean isSettled;

  private RoutingGuard(Method method, Routing routing) {
    this.method = method;
    this.routing = routing;
    this.fencedKey = routing.currentKey();
    this.fencedTarget = routing.currentTarget();
  }

  /** Guards this thread's transaction, whose fence has just taken the connection. */
  static void watch(
      Method method, Routing routing, TransactionDatabase database, JpaSession session) {
    RoutingGuard guard = new RoutingGuard(method, routing);

    TransactionSynchronizationManager.registerSynchronization(guard);
    database.beforeStatement(sql -> guard.checkStatement());
    session.beforeStatement(guard::checkStatement);
  }

  private void checkStatement() {
    if (!isSettled) {
      isSettled = true;
      rejection = hasRouteChanged() ? describeChange() : null;
    }

    if (rejection != null) {
      throw rejection;
    }
  }

  private boolean hasRouteChanged() {
    Object key = routing.currentKey();

    // JPA flushes during the commit. An aspect may have cleared its routing key by then, which is
    // not a change of route.
    if (Objects.equals(key, fencedKey) || (isCommitting && key == null)) {
      return false;
    }
    return !Objects.equals(routing.currentTarget(), fencedTarget);
  }

  private IllegalStateException describeChange() {
    String problem =
        "the routing key changed from %s to %s after the fence had chosen the database: %s"
            .formatted(fencedKey, routing.currentKey(), Routing.RULE);

    return new IllegalStateException(Findings.describeMistake(method, problem));
  }

  /** Throws the rejection again, since the method may have caught it. */
  @Override
  public void beforeCommit(boolean readOnly) {
    isCommitting = true;

    if (rejection != null) {
      throw rejection;
    }
  }

  /**
   * Disarms the guard: with open-in-view, the session and its listeners outlive the transaction.
   */
  @Override
  public void afterCompletion(int status) {
    isSettled = true;
    rejection = null;
  }
}
