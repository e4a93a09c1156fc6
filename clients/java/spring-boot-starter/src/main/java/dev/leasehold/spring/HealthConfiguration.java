package dev.leasehold.spring;

import dev.leasehold.Leasehold;
import dev.leasehold.LeaseholdException;
import java.time.Duration;
import java.util.Optional;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** The health indicator, whose interface is in another package in Spring Boot 3 than in 4. */
final class HealthConfiguration {
  private static final Duration TIMEOUT = Duration.ofSeconds(3);
  private static final String IS_ENABLED =
      "${management.health.leasehold.enabled:${management.health.defaults.enabled:true}}";

  private HealthConfiguration() {}

  private static Optional<LeaseholdException> failure(Leasehold locks) {
    try {
      locks.ping(TIMEOUT);
      return Optional.empty();
    } catch (LeaseholdException e) {
      return Optional.of(e);
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(HealthIndicator.class)
  @ConditionalOnExpression(IS_ENABLED)
  static final class Boot4 {
    @Bean
    @ConditionalOnMissingBean(name = "leaseholdHealthIndicator")
    HealthIndicator leaseholdHealthIndicator(Leasehold locks) {
      return () -> failure(locks).map(Health::down).orElseGet(Health::up).build();
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(org.springframework.boot.actuate.health.HealthIndicator.class)
  @ConditionalOnExpression(IS_ENABLED)
  static final class Boot3 {
    @Bean
    @ConditionalOnMissingBean(name = "leaseholdHealthIndicator")
    org.springframework.boot.actuate.health.HealthIndicator leaseholdHealthIndicator(
        Leasehold locks) {
      return () ->
          failure(locks)
              .map(org.springframework.boot.actuate.health.Health::down)
              .orElseGet(org.springframework.boot.actuate.health.Health::up)
              .build();
    }
  }
}
