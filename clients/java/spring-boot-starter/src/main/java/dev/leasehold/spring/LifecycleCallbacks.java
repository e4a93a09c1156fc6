package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.util.ClassUtils;

/** The methods that Spring calls on a bean itself, and not on its proxy. */
record LifecycleCallbacks(Class<?> beanClass, AbstractBeanDefinition definition) {
  boolean contains(Method method) {
    if (method.getParameterCount() > 0) {
      return false;
    }

    // Spring never destroys a prototype, so only the application calls such a method.
    return initializes(method) || (!definition.isPrototype() && destroys(method));
  }

  private boolean initializes(Method method) {
    String name = method.getName();
    return hasAnnotation(method, "PostConstruct")
        || (isA(InitializingBean.class) && name.equals("afterPropertiesSet"))
        || toList(definition.getInitMethodNames()).contains(name);
  }

  private boolean destroys(Method method) {
    String name = method.getName();
    return hasAnnotation(method, "PreDestroy")
        || (isA(DisposableBean.class) && name.equals("destroy"))
        || destroyMethodNames().contains(name);
  }

  /** Follows the rules by which Spring infers a destroy method. */
  private List<String> destroyMethodNames() {
    List<String> declared = toList(definition.getDestroyMethodNames());
    boolean isInferred =
        declared.isEmpty()
            ? isA(AutoCloseable.class)
            : declared.contains(AbstractBeanDefinition.INFER_METHOD);
    if (!isInferred || isA(DisposableBean.class)) {
      return declared;
    }

    for (String name : List.of("close", "shutdown")) {
      if (ClassUtils.hasMethod(beanClass, name)) {
        return List.of(name);
      }
    }

    return List.of();
  }

  private boolean isA(Class<?> type) {
    return type.isAssignableFrom(beanClass);
  }

  private static boolean hasAnnotation(Method method, String simpleName) {
    // Spring 6 still honours the annotations in `javax`.
    return LockedMethod.annotations(method).isPresent("jakarta.annotation." + simpleName)
        || LockedMethod.annotations(method).isPresent("javax.annotation." + simpleName);
  }

  private static List<String> toList(String @Nullable [] names) {
    return names == null ? List.of() : List.of(names);
  }
}
