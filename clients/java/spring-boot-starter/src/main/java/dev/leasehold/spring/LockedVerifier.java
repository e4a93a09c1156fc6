package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.framework.autoproxy.AbstractAdvisorAutoProxyCreator;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.beans.factory.support.AbstractBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils.MethodFilter;

/**
 * Reports at start-up if a {@link Locked} method would run without its lock.
 *
 * <p>Spring applies the lock through a proxy. So this class looks for beans without one, methods
 * that a proxy cannot intercept, lifecycle callbacks, and calls on {@code this}.
 */
final class LockedVerifier implements BeanFactoryPostProcessor, SmartInitializingSingleton {
  private static final String ROUTER =
      "org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource";

  private final ConfigurableListableBeanFactory beans;
  private final LockedAdvisor advisor;

  /** The annotated methods of each class that has passed. */
  private final Map<Class<?>, Set<Method>> verified = new ConcurrentHashMap<>();

  private volatile boolean hasStarted;

  LockedVerifier(ConfigurableListableBeanFactory beans, LockedAdvisor advisor) {
    this.beans = beans;
    this.advisor = advisor;
  }

  /**
   * Registers the check of each bean directly. As a bean of its own, the post-processor would miss
   * the beans that Spring creates early for other post-processors.
   */
  @Override
  public void postProcessBeanFactory(ConfigurableListableBeanFactory factory) {
    factory.addBeanPostProcessor(
        new BeanPostProcessor() {
          @Override
          public Object postProcessBeforeInitialization(Object bean, String beanName) {
            verifyBeforeInitialization(bean, beanName);
            return bean;
          }
        });
  }

  private void verifyBeforeInitialization(Object bean, String name) {
    for (Method method : verifyDeclarations(name, AopProxyUtils.ultimateTargetClass(bean))) {
      if (!createsProxies() && !isMock(bean)) {
        reportMissingProxy(method, name);
      }
    }
  }

  private boolean createsProxies() {
    return !(beans instanceof AbstractBeanFactory factory)
        || factory.getBeanPostProcessors().stream()
            .anyMatch(AbstractAdvisorAutoProxyCreator.class::isInstance);
  }

  /** Covers the beans that Spring has not initialized: lazy, scoped and registered ones. */
  @Override
  public void afterSingletonsInstantiated() {
    for (String name : beans.getBeanNamesForType(Object.class, true, false)) {
      Object singleton = beans.getSingleton(name);
      Object bean = singleton instanceof FactoryBean ? null : singleton;
      Class<?> type =
          bean == null ? beans.getType(name, false) : AopProxyUtils.ultimateTargetClass(bean);
      if (type == null) {
        continue;
      }

      for (Method method : verifyDeclarations(name, type)) {
        if (bean != null && !isIntercepted(bean) && !isMock(bean)) {
          reportMissingProxy(method, name);
        }
        advisor.prepare(method);
      }
    }

    boolean hasFence =
        verified.values().stream().flatMap(Set::stream).anyMatch(LockedMethod::isFenced);
    if (hasFence && ClassUtils.isPresent(ROUTER, LockedVerifier.class.getClassLoader())) {
      Routing.warnAtStartUp(beans, advisor.findings());
    }

    hasStarted = true;
  }

  private void reportMissingProxy(Method method, String beanName) {
    advisor
        .findings()
        .reportMistake(
            method,
            "the bean \"%s\" has no proxy, since it was registered as an instance or a post-processor depends on it"
                .formatted(beanName));
  }

  /** Returns the annotated methods of the bean. */
  private Set<Method> verifyDeclarations(String beanName, Class<?> beanClass) {
    Class<?> type = ClassUtils.getUserClass(beanClass);
    Set<Method> methods = verified.computeIfAbsent(type, this::verifyClass);

    for (Method method : methods) {
      if (isLifecycleCallback(method, beanName, type)) {
        advisor
            .findings()
            .reportMistake(
                method,
                "Spring calls lifecycle methods without the proxy: use an ApplicationRunner or an @EventListener, or @Bean(destroyMethod = \"\") if Spring should not call it");
      }
    }

    return methods;
  }

  private boolean isLifecycleCallback(Method method, String beanName, Class<?> type) {
    if (beans.containsBeanDefinition(beanName)
        && beans.getMergedBeanDefinition(beanName) instanceof AbstractBeanDefinition definition) {
      // The definition of a factory bean, such as a scoped proxy, says nothing about its product.
      return !beans.isFactoryBean(beanName)
          && new LifecycleCallbacks(type, definition).contains(method);
    }

    // Like a prototype, an object without a definition is initialized but never destroyed.
    RootBeanDefinition prototype = new RootBeanDefinition(type);
    prototype.setScope(RootBeanDefinition.SCOPE_PROTOTYPE);
    return new LifecycleCallbacks(type, prototype).contains(method);
  }

  private Set<Method> verifyClass(Class<?> type) {
    Set<Method> methods = lockedMethods(type);

    for (Method method : methods) {
      int obstacles = method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL);
      if (obstacles != 0) {
        advisor
            .findings()
            .reportMistake(
                method, "a proxy cannot intercept a " + Modifier.toString(obstacles) + " method");
      }

      advisor.verifyResult(method);
      SelfCalls.of(type, method, advisor.findings())
          .forEach(caller -> reportSelfCall(method, caller));
    }

    return methods;
  }

  private void reportSelfCall(Method callee, SelfCalls.Caller caller) {
    String problem = caller.name() + "() calls it on `this`, which bypasses the proxy";
    String remedy = "call it through an injected reference to the bean";

    // A class that is first seen after start-up was known only by its interface. That may not
    // expose the calling method, so the call is only a suspicion.
    if (caller.lacksLock() && !hasStarted) {
      advisor.findings().reportMistake(callee, problem + ": " + remedy);
    } else {
      String condition = LockedMethod.isFenced(callee) ? "holds and fences" : "holds";
      advisor
          .findings()
          .reportSuspicion(
              callee,
              "%s: unless the caller %s the same lock, %s".formatted(problem, condition, remedy));
    }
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
