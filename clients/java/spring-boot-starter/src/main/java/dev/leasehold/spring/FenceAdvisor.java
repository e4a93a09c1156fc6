package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.util.Optional;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.support.StaticMethodMatcherPointcutAdvisor;

/**
 * Runs the fence statements of a {@link Locked} method, unless the {@link EarlyFenceAdvisor} has.
 * {@link AdvisorOrder} puts it inside the method's transaction and the application's aspects.
 */
@SuppressWarnings("serial") // a proxy that takes locks is never serialized
final class FenceAdvisor extends StaticMethodMatcherPointcutAdvisor {
  private final LockedAdvisor lock;

  FenceAdvisor(LockedAdvisor lock) {
    this.lock = lock;

    setClassFilter(lock.getClassFilter());
    setAdvice((MethodInterceptor) this::invoke);
  }

  @Override
  public boolean matches(Method method, Class<?> targetClass) {
    return LockedMethod.isFenced(LockedAdvisor.implementation(method, targetClass));
  }

  private @Nullable Object invoke(MethodInvocation call) throws Throwable {
    fence(call);

    Object result = call.proceed();
    return result == null ? null : finish(call, result);
  }

  void fence(MethodInvocation call) {
    LockedTransaction.fence(call, CurrentLock.hold(), lock.findings());

    // The lock may have been lost during the wait for the row, or before a retry under the lock.
    CurrentLock.hold().check();
  }

  /** Keeps the work of a lazy result inside the transaction, or else rolls that back. */
  private Object finish(MethodInvocation call, Object result) {
    if (lock.settings(call).streams.leavesUnread(result.getClass())) {
      return result;
    }

    Optional<Object> copy = Sequences.read(result, call.getMethod().getReturnType());
    if (copy.isEmpty() && ResultKind.isDeferred(result.getClass())) {
      throw new IllegalStateException(
          Findings.describeMistake(call.getMethod(), LockedMethod.FENCE_NEEDS_VALUE));
    }
    return copy.orElse(result);
  }
}
