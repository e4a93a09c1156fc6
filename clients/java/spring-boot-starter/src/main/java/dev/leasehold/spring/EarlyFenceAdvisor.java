package dev.leasehold.spring;

import java.lang.reflect.Method;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.support.StaticMethodMatcherPointcutAdvisor;

/**
 * Fences right inside the transaction, so that the fence also protects what the application's
 * aspects read. If they may still choose the database, it leaves that to the {@link FenceAdvisor}.
 */
@SuppressWarnings("serial") // a proxy that takes locks is never serialized
final class EarlyFenceAdvisor extends StaticMethodMatcherPointcutAdvisor {
  private final FenceAdvisor fence;

  EarlyFenceAdvisor(FenceAdvisor fence) {
    this.fence = fence;

    setClassFilter(fence.getClassFilter());
    setAdvice((MethodInterceptor) this::invoke);
  }

  @Override
  public boolean matches(Method method, Class<?> targetClass) {
    return fence.matches(method, targetClass);
  }

  private @Nullable Object invoke(MethodInvocation call) throws Throwable {
    try {
      if (!LockedTransaction.choosesDatabaseLater()) {
        fence.fence(call);
      }
      return call.proceed();
    } catch (Throwable failure) {
      LockedTransaction.noteFailure(failure);
      throw failure;
    } finally {
      LockedTransaction.attachTo(call);
    }
  }
}
