package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.JpaSession;
import dev.leasehold.spring.hibernate.OldData;
import java.lang.reflect.Method;
import java.util.List;
import java.util.function.Consumer;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.support.StaticMethodMatcherPointcutAdvisor;

/**
 * Refreshes the sessions of JPA and MyBatis for a {@link Locked} method without a fence, since they
 * keep what was read before its lock. {@link AdvisorOrder} puts it inside the method's transaction.
 */
@SuppressWarnings("serial") // a proxy that takes locks is never serialized
final class RefreshAdvisor extends StaticMethodMatcherPointcutAdvisor {
  private static final String ATTRIBUTE = RefreshAdvisor.class.getName();

  private record Request(boolean isJoined, boolean wasHeld) {}

  private final LockedAdvisor lock;

  RefreshAdvisor(LockedAdvisor lock) {
    this.lock = lock;

    setClassFilter(lock.getClassFilter());
    setAdvice((MethodInterceptor) this::invoke);
  }

  /**
   * Marks a call whose locks may be newer than its caller's data.
   *
   * @param isJoined whether it joins its caller's transaction
   * @param wasHeld whether the thread has the locks, and so may have loaded the arguments safely
   */
  static void requestRefresh(MethodInvocation call, boolean isJoined, boolean wasHeld) {
    if (call instanceof ProxyMethodInvocation invocation) {
      invocation.setUserAttribute(ATTRIBUTE, new Request(isJoined, wasHeld));
    }
  }

  @Override
  public boolean matches(Method method, Class<?> targetClass) {
    return (JpaSession.HAS_HIBERNATE || MybatisSessions.HAS_MYBATIS)
        && lock.matches(method, targetClass);
  }

  private @Nullable Object invoke(MethodInvocation call) throws Throwable {
    // The entities that a test has set up say nothing about the application.
    if (!(requestOf(call) instanceof Request request) || TestTransactions.isCurrent()) {
      return call.proceed();
    }

    MybatisSessions.clearCaches();

    // The end of the method's own transaction also ends the refresh.
    List<JpaSession> sessions = JpaSession.all();
    List<Runnable> endings =
        sessions.stream()
            .filter(session -> request.isJoined() || !session.isInTransaction())
            .map(JpaSession::limitRefresh)
            .toList();

    try (Scope _ = () -> endings.forEach(Runnable::run)) {
      // An empty session has nothing to refresh, but it knows which arguments are detached.
      sessions.forEach(session -> refresh(session, call, request));
      return call.proceed();
    }
  }

  private static @Nullable Object requestOf(MethodInvocation call) {
    return call instanceof ProxyMethodInvocation invocation
        ? invocation.getUserAttribute(ATTRIBUTE)
        : null;
  }

  private void refresh(JpaSession session, MethodInvocation call, Request request) {
    Findings findings = lock.findings();
    Consumer<OldData> doubts =
        request.wasHeld() ? _ -> {} : data -> findings.reportOldData(call.getMethod(), data);

    session.endImplicitTransaction();
    session.refresh(call, doubts, findings::advise);
  }
}
