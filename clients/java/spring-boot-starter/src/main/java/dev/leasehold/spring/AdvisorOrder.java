package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.util.List;
import org.springframework.aop.Advisor;
import org.springframework.aop.MethodMatcher;
import org.springframework.aop.PointcutAdvisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.ComposablePointcut;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.MethodMatchers;
import org.springframework.aop.support.StaticMethodMatcher;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.SmartInstantiationAwareBeanPostProcessor;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.core.annotation.MergedAnnotations.SearchStrategy;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.util.ClassUtils;

/**
 * Makes each {@link Locked} method authorize its caller, take its lock, begin its transaction and
 * fence in that order, whichever precedence the application has given to them.
 *
 * <p>It does so by rearranging the advisors in each bean's proxy, after Spring has created it. An
 * advisor with a lower index runs further out.
 */
final class AdvisorOrder implements SmartInstantiationAwareBeanPostProcessor, Ordered {
  /** The package of the advisor of {@code EnableGlobalMethodSecurity}, which does all checks. */
  private static final String LEGACY_PACKAGE =
      "org.springframework.security.access.intercept.aopalliance";

  private static final boolean HAS_REACTOR =
      ClassUtils.isPresent("reactor.core.publisher.Flux", AdvisorOrder.class.getClassLoader());

  /**
   * Spring Security's checks before a call. It wraps all of its checks in the same class, so only
   * their bean names distinguish them.
   */
  private static final List<String> AUTHORIZATION_BEANS =
      List.of(
          "preFilterAuthorizationAdvisor",
          "preAuthorizeAuthorizationAdvisor",
          "securedAuthorizationAdvisor",
          "jsr250AuthorizationAdvisor");

  /**
   * The class name prefixes of the checks that an application declares itself, and of older ones.
   */
  private static final List<String> AUTHORIZATION_CLASSES =
      List.of(
          "org.springframework.security.authorization.method.AuthorizationManagerBefore",
          "org.springframework.security.authorization.method.PreFilter",
          LEGACY_PACKAGE);

  private final ConfigurableListableBeanFactory beans;

  AdvisorOrder(ConfigurableListableBeanFactory beans) {
    this.beans = beans;
  }

  /** An ordered post-processor also sees the beans that the unordered ones depend on. */
  @Override
  public int getOrder() {
    return LOWEST_PRECEDENCE;
  }

  /** The proxy of a bean with a circular reference is visible only here. */
  @Override
  public Object getEarlyBeanReference(Object bean, String beanName) {
    return postProcessAfterInitialization(bean, beanName);
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String beanName) {
    if (!(bean instanceof Advised proxy) || proxy.isFrozen()) {
      return bean;
    }

    for (Advisor advisor : proxy.getAdvisors()) {
      if (advisor instanceof LockedAdvisor lock) {
        lockBeforeTransaction(proxy, lock);
        authorizeBeforeLock(proxy, lock);
      } else if (advisor instanceof FenceAdvisor fence) {
        fenceAroundAspects(proxy, fence);
      } else if (advisor instanceof RefreshAdvisor) {
        moveInnermost(proxy, advisor);
      }
    }

    if (HAS_REACTOR) {
      ReactiveTransactions.addTo(proxy);
    }
    return bean;
  }

  private static void lockBeforeTransaction(Advised proxy, LockedAdvisor lock) {
    Advisor[] advisors = proxy.getAdvisors();

    for (int i = 0; i < proxy.indexOf(lock); i++) {
      if (advisors[i].getAdvice() instanceof TransactionInterceptor) {
        proxy.removeAdvisor(lock);
        proxy.addAdvisor(i, lock);
        return;
      }
    }
  }

  private static void moveInnermost(Advised proxy, Advisor advisor) {
    proxy.removeAdvisor(advisor);
    proxy.addAdvisor(advisor);
  }

  /**
   * Moves the fence to the innermost place, and adds an early fence right inside the transaction.
   * The application's aspects in the transaction end up between the two. The early fence also
   * protects what those aspects read. If they may still choose the database, it leaves the work to
   * the inner one.
   */
  private static void fenceAroundAspects(Advised proxy, FenceAdvisor fence) {
    List<Advisor> advisors = List.of(proxy.getAdvisors());
    if (advisors.stream().anyMatch(EarlyFenceAdvisor.class::isInstance)) {
      return;
    }

    EarlyFenceAdvisor early = new EarlyFenceAdvisor(fence);
    proxy.replaceAdvisor(fence, early);
    proxy.addAdvisor(fence);

    for (Advisor advisor : advisors) {
      if (advisor.getAdvice() instanceof TransactionInterceptor) {
        proxy.removeAdvisor(early);
        proxy.addAdvisor(proxy.indexOf(advisor) + 1, early);
      }
    }
  }

  /**
   * Splits each authorization check that runs inside the lock in two: a copy in front of the lock
   * for the locked methods, and one in its old place for the bean's other methods. Checks after a
   * call stay where they are, since an application puts them inside the transaction so that a
   * denial rolls it back.
   */
  private void authorizeBeforeLock(Advised proxy, LockedAdvisor lock) {
    List<Advisor> advisors = List.of(proxy.getAdvisors());

    for (Advisor advisor : advisors.subList(proxy.indexOf(lock), advisors.size())) {
      if (advisor instanceof PointcutAdvisor check && authorizesCaller(check)) {
        boolean isLegacy = check.getClass().getPackageName().equals(LEGACY_PACKAGE);
        // The legacy advisor also does the checks after a call, so it stays for methods with one.
        MethodMatcher moved =
            isLegacy ? MethodMatchers.intersection(lock, new WithoutPostAuthorize()) : lock;

        proxy.replaceAdvisor(check, restrict(check, MethodMatchers.negate(moved)));
        proxy.addAdvisor(proxy.indexOf(lock), restrict(check, moved));
      }
    }
  }

  private boolean authorizesCaller(Advisor advisor) {
    return AUTHORIZATION_BEANS.stream().map(beans::getSingleton).anyMatch(advisor::equals)
        || AUTHORIZATION_CLASSES.stream().anyMatch(advisor.getClass().getName()::startsWith);
  }

  private static Advisor restrict(PointcutAdvisor advisor, MethodMatcher methods) {
    ComposablePointcut pointcut = new ComposablePointcut(advisor.getPointcut());
    return new DefaultPointcutAdvisor(pointcut.intersection(methods), advisor.getAdvice());
  }

  private static final class WithoutPostAuthorize extends StaticMethodMatcher {
    private static final String ANNOTATION =
        "org.springframework.security.access.prepost.PostAuthorize";

    @Override
    public boolean matches(Method method, Class<?> targetClass) {
      Method implementation = AopUtils.getMostSpecificMethod(method, targetClass);
      return !LockedMethod.annotations(implementation).isPresent(ANNOTATION)
          && !MergedAnnotations.from(targetClass, SearchStrategy.TYPE_HIERARCHY)
              .isPresent(ANNOTATION);
    }
  }
}
