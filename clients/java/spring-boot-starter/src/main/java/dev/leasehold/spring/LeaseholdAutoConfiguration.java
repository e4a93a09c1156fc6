package dev.leasehold.spring;

import dev.leasehold.InvalidRequestException;
import dev.leasehold.Leasehold;
import dev.leasehold.LeaseholdException;
import dev.leasehold.LockOptions;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.config.MeterFilter;
import io.micrometer.observation.ObservationRegistry;
import java.nio.file.Path;
import java.time.Duration;
import java.util.function.Consumer;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.config.AopConfigUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.context.annotation.ImportRuntimeHints;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.annotation.Role;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.util.StringUtils;

/**
 * Creates a {@link Leasehold} client from {@link LeaseholdProperties} and enables {@link Locked}.
 * It adds a health indicator, meters, spans and a {@code LockRegistry} if their libraries are
 * present.
 */
@AutoConfiguration
@ImportRuntimeHints({BinaryHints.class, FenceHints.class})
@EnableConfigurationProperties(LeaseholdProperties.class)
@Import({
  LeaseholdAutoConfiguration.ProxyRegistrar.class,
  HealthConfiguration.Boot3.class,
  HealthConfiguration.Boot4.class
})
public final class LeaseholdAutoConfiguration {
  private static final Duration START_UP_PROBE_TIMEOUT = Duration.ofSeconds(2);

  LeaseholdAutoConfiguration() {}

  /** A job may outlive the context's shutdown, so the client closes only after its last release. */
  @Bean(destroyMethod = "closeWhenIdle")
  @ConditionalOnMissingBean
  Leasehold leasehold(
      LeaseholdProperties properties,
      Environment environment,
      ConfigurableListableBeanFactory beans) {
    Leasehold.Builder builder = Leasehold.builder();
    String url = properties.url();
    if (!StringUtils.hasText(url) && !StringUtils.hasText(properties.agent())) {
      url = SpringRedis.url(environment, beans);
      TrustedCertificates.exportIn(url)
          .ifPresent(export -> builder.beforeAgentConnect(export::restore));
    }

    ifSet(ReplicasProperty.addTo(url, environment), builder::url);
    ifSet(properties.fallback(), builder::fallback);
    ifSet(properties.agent(), path -> builder.agent(Path.of(path)));
    ifSet(properties.program(), path -> builder.program(Path.of(path)));
    ifSet(environment.getProperty("spring.application.name"), builder::label);
    ifSet(properties.label(), builder::label);
    Leasehold locks = builder.build();
    probe(locks);
    return locks;
  }

  private static void ifSet(@Nullable String value, Consumer<String> setter) {
    if (value != null && !value.isBlank()) {
      setter.accept(value);
    }
  }

  /** A malformed URL stops the application; a store that is down does not. */
  private static void probe(Leasehold locks) {
    try {
      locks.ping(START_UP_PROBE_TIMEOUT);
    } catch (InvalidRequestException e) {
      locks.close();
      throw e;
    } catch (LeaseholdException e) {
      LogFactory.getLog(LeaseholdAutoConfiguration.class)
          .warn("locks are not available yet: " + e.getMessage());
    }
  }

  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static LockedAdvisor leaseholdLockedAdvisor(
      ConfigurableListableBeanFactory beans, Environment environment) {
    return new LockedAdvisor(beans, environment);
  }

  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static FenceAdvisor leaseholdFenceAdvisor(LockedAdvisor lock) {
    return new FenceAdvisor(lock);
  }

  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static RefreshAdvisor leaseholdRefreshAdvisor(LockedAdvisor lock) {
    return new RefreshAdvisor(lock);
  }

  @Bean
  static FenceSchema leaseholdFenceSchema(
      ConfigurableListableBeanFactory beans, Environment environment) {
    return new FenceSchema(beans, environment);
  }

  @Bean
  static LockedVerifier leaseholdLockedVerifier(
      ConfigurableListableBeanFactory beans, LockedAdvisor advisor) {
    return new LockedVerifier(beans, advisor);
  }

  @Bean
  static AdvisorOrder leaseholdAdvisorOrder(ConfigurableListableBeanFactory beans) {
    return new AdvisorOrder(beans);
  }

  @Bean
  static ClientCloser leaseholdClientCloser() {
    return new ClientCloser();
  }

  @Bean
  static TransactionGuard leaseholdTransactionGuard() {
    return new TransactionGuard();
  }

  @Bean
  static ManualLocks leaseholdManualLocks(
      ConfigurableListableBeanFactory beans, Environment environment) {
    return new ManualLocks(beans, environment);
  }

  /** Enables proxies even with {@code spring.aop.auto=false}. */
  static final class ProxyRegistrar implements ImportBeanDefinitionRegistrar {
    @Override
    public void registerBeanDefinitions(
        AnnotationMetadata source, BeanDefinitionRegistry registry) {
      AopConfigUtils.registerAutoProxyCreatorIfNecessary(registry);
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(MeterBinder.class)
  static final class Meters {
    @Bean
    @Lazy(false)
    @ConditionalOnMissingBean
    LeaseholdMetrics leaseholdMetrics(Leasehold locks) {
      return new LeaseholdMetrics(locks);
    }

    /** Micrometer would derive more timers from the observations, with tags that vary. */
    @Bean
    static MeterFilter leaseholdMeterFilter() {
      return MeterFilter.denyNameStartsWith(LeaseholdObservations.PREFIX);
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "io.micrometer.tracing.Tracer")
  static final class Spans {
    @Bean
    @Lazy(false)
    @ConditionalOnMissingBean
    LeaseholdObservations leaseholdObservations(
        Leasehold locks, ObjectProvider<ObservationRegistry> registries) {
      ObservationRegistry registry = registries.getIfUnique(() -> ObservationRegistry.NOOP);
      LeaseholdObservations listener = new LeaseholdObservations(registry);
      locks.addListener(listener);
      return listener;
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(LockRegistry.class)
  static final class Integration {
    @Bean
    @ConditionalOnMissingBean(LockRegistry.class)
    LeaseholdLockRegistry leaseholdLockRegistry(Leasehold locks, LeaseholdProperties properties) {
      return new LeaseholdLockRegistry(locks, "", LockOptions.defaults().ttl(properties.ttl()));
    }
  }
}
