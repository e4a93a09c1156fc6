package dev.leasehold.spring;

import dev.leasehold.spring.SelfCalls.SelfCall;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils.MethodFilter;

/** Makes the application fail at start-up if a {@link Locked} method would run without its lock. */
final class LockedVerifier implements BeanPostProcessor, SmartInitializingSingleton {
  private static final boolean HAS_REACTOR =
      ClassUtils.isPresent("reactor.core.publisher.Flux", LockedVerifier.class.getClassLoader());

  private final ConfigurableListableBeanFactory beans;

  LockedVerifier(ConfigurableListableBeanFactory beans) {
    this.beans = beans;
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String beanName) {
    if (bean instanceof Advised proxy && !proxy.isFrozen()) {
      moveOutsideOfTransaction(proxy);
      if (HAS_REACTOR) {
        ReactiveTransactions.addTo(proxy);
      }
    }
    return bean;
  }

  /** Needed where the application has given transactions a higher precedence than the default. */
  private static void moveOutsideOfTransaction(Advised proxy) {
    int transaction = -1;
    Advisor[] advisors = proxy.getAdvisors();
    for (int i = 0; i < advisors.length; i++) {
      if (transaction < 0 && advisors[i].getAdvice() instanceof TransactionInterceptor) {
        transaction = i;
      } else if (transaction >= 0 && advisors[i] instanceof LockedAdvisor) {
        proxy.removeAdvisor(i);
        proxy.addAdvisor(transaction, advisors[i]);
      }
    }
  }

  @Override
  public void afterSingletonsInstantiated() {
    for (String name : beans.getBeanNamesForType(Object.class, true, false)) {
      Object bean = beans.getSingleton(name);
      if (bean != null && !(bean instanceof FactoryBean)) {
        verifyInstance(name, bean);
        continue;
      }
      // Lazy and scoped beans do not exist yet.
      Class<?> type = beans.getType(name, false);
      if (type != null) {
        verifyClass(type);
      }
    }
  }

  private void verifyInstance(String name, Object bean) {
    for (Method method : verifyClass(AopProxyUtils.ultimateTargetClass(bean))) {
      if (!isIntercepted(bean) && !isMock(bean)) {
        throw LockedAdvisor.refusal(
            method,
            "the bean \"%s\" has no proxy, since it was registered as an instance or a post-processor depends on it"
                .formatted(name));
      }
    }
  }

  private Set<Method> verifyClass(Class<?> beanClass) {
    Class<?> type = ClassUtils.getUserClass(beanClass);
    Set<Method> locked = lockedMethods(type);
    if (!locked.isEmpty()) {
      LockedAdvisor advisor = beans.getBean(LockedAdvisor.class);
      Map<String, Method> bySignature = new HashMap<>();
      for (Method method : locked) {
        advisor.settings(method);
        SelfCalls.signatures(type, method).forEach(it -> bySignature.put(it, method));
      }
      SelfCalls.of(type).forEach(call -> verifySelfCall(call, bySignature, advisor));
      advisor.client();
    }
    return locked;
  }

  private static Set<Method> lockedMethods(Class<?> type) {
    try {
      return AnnotationUtils.isCandidateClass(type, Locked.class)
          ? MethodIntrospector.selectMethods(type, (MethodFilter) LockedMethod::isAnnotated)
          : Set.of();
    } catch (IllegalStateException | LinkageError unresolvable) {
      // The class of a lazy bean may refer to a library that the application does not have.
      return Set.of();
    }
  }

  private static void verifySelfCall(
      SelfCall call, Map<String, Method> locked, LockedAdvisor advisor) {
    Method callee = locked.get(call.callee());
    Method caller = locked.get(call.caller());
    if (callee == null) {
      return;
    }
    if (!(call.isSuper() && callee.equals(caller))) {
      verifyNames(call, callee, caller, advisor);
    }
    String problem =
        call.callerName()
            + "() calls it on `this`, which bypasses the proxy, from a lambda or local class that"
            + " may run after the lock is released: move it to another bean";
    if (call.timing() == Timing.LATER) {
      throw LockedAdvisor.refusal(callee, problem);
    } else if (call.timing() == Timing.UNKNOWN) {
      LogFactory.getLog(Locked.class)
          .warn(
              "@Locked may not take effect on %s: %s"
                  .formatted(ClassUtils.getQualifiedMethodName(callee), problem));
    }
  }

  private static void verifyNames(
      SelfCall call, Method callee, @Nullable Method caller, LockedAdvisor advisor) {
    List<LockName> held = caller == null ? List.of() : advisor.settings(caller).names;
    for (LockName name : advisor.settings(callee).names) {
      if (held.stream().noneMatch(it -> name.isSameAs(it, call.arguments()))) {
        throw LockedAdvisor.refusal(
            callee,
            ("%s() calls it on `this`, which bypasses the proxy, and may not hold \"%s\" for these"
                    + " arguments: move it to another bean, or use Leasehold.getLock")
                .formatted(call.callerName(), name.template));
      }
    }
  }

  private static boolean isIntercepted(Object bean) {
    if (!(bean instanceof Advised proxy)) {
      return false;
    }
    Object target = AopProxyUtils.getSingletonTarget(bean);
    return Arrays.stream(proxy.getAdvisors()).anyMatch(LockedAdvisor.class::isInstance)
        || (target != null && isIntercepted(target));
  }

  /** Spring's test support registers a {@code @MockitoBean} without a proxy. */
  private static boolean isMock(Object bean) {
    try {
      ClassLoader loader = bean.getClass().getClassLoader();
      Object details =
          ClassUtils.forName("org.mockito.Mockito", loader)
              .getMethod("mockingDetails", Object.class)
              .invoke(null, bean);
      return (Boolean)
          ClassUtils.forName("org.mockito.MockingDetails", loader)
              .getMethod("isMock")
              .invoke(details);
    } catch (ReflectiveOperationException noMockito) {
      return false;
    }
  }
}
