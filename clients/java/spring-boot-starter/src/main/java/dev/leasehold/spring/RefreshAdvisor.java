package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.JpaSession;
import java.lang.reflect.Method;
import java.util.List;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.support.StaticMethodMatcherPointcutAdvisor;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Refreshes the JPA sessions of a {@link Locked} method without a fence, since they keep the
 * entities from before its lock. {@link AdvisorOrder} puts it inside the method's transaction.
 */
@SuppressWarnings("serial") // a proxy that takes locks is never serialized
final class RefreshAdvisor extends StaticMethodMatcherPointcutAdvisor {
  private static final String ATTRIBUTE = RefreshAdvisor.class.getName();

  private static final List<String> OPEN_IN_VIEW_CLASSES =
      List.of(
          "org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor",
          "org.springframework.orm.jpa.support.OpenEntityManagerInViewFilter");

  private record Request(boolean isJoined) {}

  private final LockedAdvisor lock;

  RefreshAdvisor(LockedAdvisor lock) {
    this.lock = lock;

    setClassFilter(lock.getClassFilter());
    setAdvice((MethodInterceptor) this::invoke);
  }

  /** Returns whether the application keeps a session for the whole of a web request. */
  static boolean hasOpenInView(ListableBeanFactory beans) {
    ClassLoader loader = RefreshAdvisor.class.getClassLoader();

    return OPEN_IN_VIEW_CLASSES.stream()
        .filter(name -> ClassUtils.isPresent(name, loader))
        .map(name -> ClassUtils.resolveClassName(name, loader))
        .anyMatch(type -> beans.getBeanNamesForType(type, true, false).length > 0);
  }

  /**
   * Marks a call that acquires a lock. One that only re-enters its locks needs no refresh.
   *
   * @param isJoined whether it joins its caller's transaction
   */
  static void requestRefresh(MethodInvocation call, boolean isJoined) {
    if (call instanceof ProxyMethodInvocation invocation) {
      invocation.setUserAttribute(ATTRIBUTE, new Request(isJoined));
    }
  }

  @Override
  public boolean matches(Method method, Class<?> targetClass) {
    return JpaSession.HAS_HIBERNATE && lock.matches(method, targetClass);
  }

  private @Nullable Object invoke(MethodInvocation call) throws Throwable {
    // The entities that a test has set up say nothing about the application.
    if (!(requestOf(call) instanceof Request request) || TestTransactions.isCurrent()) {
      return call.proceed();
    }

    List<JpaSession> sessions =
        TransactionSynchronizationManager.getResourceMap().values().stream()
            .map(JpaSession::ofResource)
            .toList();
    List<JpaSession> filled = sessions.stream().filter(JpaSession::hasEntities).toList();
    if (!filled.isEmpty() && (request.isJoined() || !lock.watchesJpa())) {
      adviseOfEntities(call.getMethod());
      return call.proceed();
    }

    try {
      // An empty session has nothing to refresh, but it knows which arguments are detached.
      sessions.forEach(session -> refresh(session, call));
      return call.proceed();
    } finally {
      filled.forEach(JpaSession::endRefresh);
    }
  }

  private static @Nullable Object requestOf(MethodInvocation call) {
    return call instanceof ProxyMethodInvocation invocation
        ? invocation.getUserAttribute(ATTRIBUTE)
        : null;
  }

  /**
   * A refresh lasts until the transaction ends, so it would change the filtered collections of a
   * caller whose transaction the method joins. And without a history, it would mistake a filtered
   * query for another writer's change. Many methods never use those entities, so this must not fail
   * even with {@code verify=fail}.
   */
  private void adviseOfEntities(Method method) {
    lock.findings()
        .advise(
            ("@Locked may not take effect on %s: its caller's JPA session keeps the entities that it"
                    + " loaded before the lock, so an update to them can be lost: put @Locked on the"
                    + " outermost transactional method")
                .formatted(ClassUtils.getQualifiedMethodName(method)));
  }

  private void refresh(JpaSession session, MethodInvocation call) {
    Findings findings = lock.findings();

    session.endImplicitTransaction();
    session.refresh(call, data -> findings.reportOldData(call.getMethod(), data), findings::advise);
  }
}
