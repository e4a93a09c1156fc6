package dev.leasehold.spring;

import dev.leasehold.Leasehold;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.context.aot.AbstractAotProcessor;
import org.springframework.core.SpringProperties;

/**
 * Closes the {@link Leasehold} beans after all other beans, which may use locks during their own
 * shutdown without declaring a dependency on the client.
 *
 * <p>It removes the destroy method from each client's bean definition, and calls that method from
 * its own {@code destroy}. Spring creates a factory post-processor before the ordinary beans, and
 * so destroys it after them.
 */
final class ClientCloser implements BeanFactoryPostProcessor, DisposableBean {
  /** How long the shutdown waits for leaders to step down, and for the last release. */
  private static final Duration CLOSE_TIMEOUT = Duration.ofSeconds(3);

  private final Map<String, Consumer<Leasehold>> destroyMethods = new ConcurrentHashMap<>();
  private final List<Runnable> closers = new CopyOnWriteArrayList<>();

  @Override
  public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
    // Ahead-of-time processing must keep the destroy methods in the code that it generates, since
    // this method runs again at start-up and looks for them.
    if (SpringProperties.getFlag(AbstractAotProcessor.AOT_PROCESSING)) {
      return;
    }

    // Register the post-processor directly. As a bean of its own, it would miss a client that
    // Spring creates early for another post-processor.
    beans.addBeanPostProcessor(
        new BeanPostProcessor() {
          @Override
          public Object postProcessAfterInitialization(Object bean, String beanName) {
            remember(bean, beanName);
            return bean;
          }
        });
    for (String name : beans.getBeanNamesForType(Leasehold.class, false, false)) {
      if (beans.containsBeanDefinition(name) && !beans.containsSingleton(name)) {
        takeOver(name, beans.getBeanDefinition(name));
      }
    }
  }

  private void takeOver(String name, BeanDefinition definition) {
    switch (String.valueOf(definition.getDestroyMethodName())) {
      case "closeWhenIdle" ->
          destroyMethods.put(name, client -> client.closeWhenIdle(CLOSE_TIMEOUT));
      case "close", "shutdown", AbstractBeanDefinition.INFER_METHOD ->
          destroyMethods.put(name, Leasehold::close);
      default -> {
        return;
      }
    }
    definition.setDestroyMethodName("");
  }

  private void remember(Object bean, String beanName) {
    Consumer<Leasehold> destroyMethod = destroyMethods.get(beanName);
    if (destroyMethod != null && bean instanceof Leasehold locks) {
      closers.add(() -> destroyMethod.accept(locks));
    }
  }

  @Override
  public void destroy() {
    closers.forEach(Runnable::run);
  }
}
