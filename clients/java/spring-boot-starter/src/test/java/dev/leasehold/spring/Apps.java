package dev.leasehold.spring;

import java.util.Arrays;
import java.util.concurrent.Callable;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.aop.AopAutoConfiguration;
import org.springframework.boot.autoconfigure.context.PropertyPlaceholderAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;

/** Starts Spring Boot applications. */
final class Apps {
  /** Everything that the class path offers, as in a real application. */
  @EnableAutoConfiguration
  static class Full {}

  /** Starts several times as fast. */
  @ImportAutoConfiguration({
    AopAutoConfiguration.class,
    PropertyPlaceholderAutoConfiguration.class,
    LeaseholdAutoConfiguration.class
  })
  static class Minimal {}

  private Apps() {}

  static ConfigurableApplicationContext full(Class<?> beans, String... properties) {
    return start(Full.class, beans, properties);
  }

  static ConfigurableApplicationContext minimal(Class<?> beans, String... properties) {
    return start(Minimal.class, beans, properties);
  }

  private static ConfigurableApplicationContext start(
      Class<?> base, Class<?> beans, String... properties) {
    return new SpringApplicationBuilder(base, beans)
        .run(Arrays.stream(properties).map(property -> "--" + property).toArray(String[]::new));
  }

  /** Waits until the test's timeout. */
  static void await(Callable<Boolean> condition) throws Exception {
    while (!condition.call()) {
      Thread.sleep(10);
    }
  }
}
