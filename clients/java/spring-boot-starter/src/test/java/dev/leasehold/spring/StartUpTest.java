package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.params.provider.Arguments.arguments;

import dev.leasehold.InvalidRequestException;
import jakarta.annotation.PostConstruct;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.NullSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.boot.SpringApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.scheduling.annotation.Scheduled;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

class StartUpTest {
  static class Private {
    @Locked("a")
    private void run() {}
  }

  static class Static {
    @Locked("a")
    static void run() {}
  }

  static class Final {
    @Locked("a")
    public final void run() {}
  }

  @Lazy
  static class LazyFinal extends Final {}

  static class Nameless {
    @Locked
    void run() {}
  }

  static class Misspelt {
    @Locked("order:#{#di}")
    void run(long id) {}
  }

  static class CacheKeySyntax {
    @Locked("'order:' + #id")
    void run(long id) {}
  }

  static class Unbalanced {
    @Locked("order:#{#id")
    void run(long id) {}
  }

  static class NoUnit {
    @Locked(name = "a", timeout = "10")
    void run() {}
  }

  static class ShortTtl {
    @Locked(name = "a", ttl = "1ms")
    void run() {}
  }

  static class SkippedResult {
    @Locked(name = "a", skipIfBusy = true)
    int run() {
      return 0;
    }
  }

  static class StreamInMono {
    @Locked("a")
    Mono<Optional<Flux<String>>> run() {
      return Mono.empty();
    }
  }

  static class LazyNumbers {
    @Locked("a")
    Optional<IntStream> run() {
      return Optional.empty();
    }
  }

  static class Task {
    @Locked("a")
    Callable<String> run() {
      return () -> "";
    }
  }

  static class Futures {
    @Locked("a")
    List<CompletableFuture<String>> run() {
      return List.of();
    }
  }

  static class Tasks {
    @Locked("a")
    List<Callable<String>> run() {
      return List.of();
    }
  }

  record Receipt(CompletableFuture<String> done) {}

  static class FutureInRecord {
    @Locked("a")
    Optional<Receipt> run() {
      return Optional.empty();
    }
  }

  static class NameAndNames {
    @Locked(name = "a", names = "b")
    void run() {}
  }

  static class PlainFuture {
    @Locked("a")
    Future<Void> run() {
      return null;
    }
  }

  static class JobWithoutMinHold {
    @Locked("a")
    @Scheduled(cron = "@daily")
    void run() {}
  }

  static class Init {
    @Locked("a")
    @PostConstruct
    void run() {}
  }

  static class InitCallback implements InitializingBean {
    @Locked("a")
    @Override
    public void afterPropertiesSet() {}
  }

  static class Valid {
    @Locked("a")
    void run() {}
  }

  static class Registered {
    @Bean
    static BeanFactoryPostProcessor register() {
      return beans -> beans.registerSingleton("instance", new Valid());
    }
  }

  static Stream<Arguments> mistakes() {
    return Stream.of(
        arguments(Private.class, "a private method"),
        arguments(Static.class, "a static method"),
        arguments(Final.class, "a final method"),
        arguments(LazyFinal.class, "a final method"),
        arguments(Nameless.class, "no name"),
        arguments(Misspelt.class, "#di is not a parameter"),
        arguments(CacheKeySyntax.class, "write #{#id}"),
        arguments(Unbalanced.class, "No ending suffix"),
        arguments(NoUnit.class, "timeout needs a unit"),
        arguments(ShortTtl.class, "between 400ms and 24h"),
        arguments(SkippedResult.class, "needs a void method"),
        arguments(StreamInMono.class, "its Flux goes on after it returns"),
        arguments(LazyNumbers.class, "its IntStream goes on"),
        arguments(Task.class, "its Callable goes on after it returns: finish the work"),
        arguments(Futures.class, "its CompletableFuture goes on"),
        arguments(Tasks.class, "its Callable goes on"),
        arguments(FutureInRecord.class, "its CompletableFuture goes on"),
        arguments(NameAndNames.class, "both name and names"),
        arguments(PlainFuture.class, "return a CompletableFuture"),
        arguments(JobWithoutMinHold.class, "needs a minHold"),
        arguments(Init.class, "lifecycle methods"),
        arguments(InitCallback.class, "lifecycle methods"),
        arguments(Registered.class, "\"instance\" has no proxy"));
  }

  @ParameterizedTest
  @MethodSource("mistakes")
  void anAnnotationThatCannotTakeEffectStopsTheApplication(Class<?> bean, String reason) {
    assertThatThrownBy(() -> Apps.minimal(bean).close())
        .hasMessageContaining("@Locked cannot take effect on " + StartUpTest.class.getName())
        .hasMessageContaining(reason);
  }

  @ParameterizedTest
  @NullSource
  @ValueSource(
      strings = {"2.6.15", "2.7.18", "3.0.0", "3.1.12", "3.2.0", "3.3.13", "3.4.0-M1", "3.4.3"})
  void oldSpringBootStopsTheApplication(String version) {
    assertThatThrownBy(() -> SpringBootCheck.verify(version))
        .hasMessageContaining("needs Spring Boot 3.4.4");
  }

  @ParameterizedTest
  @ValueSource(strings = {"3.4.4", "3.4.10", "3.5.7", "3.10.0", "4.0.0-M1", "10.1.0"})
  void newerSpringBootIsAccepted(String version) {
    assertThatCode(() -> SpringBootCheck.verify(version)).doesNotThrowAnyException();
  }

  @Test
  void versionIsCheckedWithoutTheAutoConfiguration() {
    assertThat(new SpringApplication().getInitializers())
        .hasAtLeastOneElementOfType(SpringBootCheck.class);
  }

  static class ThroughProxy {
    @Autowired @Lazy ThroughProxy self;
    @Autowired ObjectProvider<ThroughProxy> provider;

    @Locked("a")
    String name() {
      return CurrentLock.hold().name();
    }

    @Locked("a")
    String underTheSameLock() {
      return name();
    }

    String byField() {
      return self.name();
    }

    String byProvider() {
      return provider.getObject().name();
    }
  }

  @Test
  void callsThatHoldTheLockAreAccepted() {
    try (ConfigurableApplicationContext app = Apps.minimal(ThroughProxy.class)) {
      ThroughProxy bean = app.getBean(ThroughProxy.class);

      assertThat(List.of(bean.byField(), bean.byProvider(), bean.underTheSameLock()))
          .containsOnly("a");
    }
  }

  interface Named {
    String name();
  }

  static class BehindInterface implements Named {
    @Locked("a")
    @Override
    public String name() {
      return CurrentLock.hold().name();
    }
  }

  @Test
  void itWorksWithoutSpringBootsProxiesAndWithLazyBeans() {
    try (ConfigurableApplicationContext app =
        Apps.minimal(
            BehindInterface.class,
            "spring.aop.auto=false",
            "spring.main.lazy-initialization=true")) {
      assertThat(app.getBean(Named.class).name()).isEqualTo("a");
    }
  }

  interface Repository {
    @Locked("row:#{#id}")
    String lockName(long id);
  }

  static class GeneratedBean {
    @Bean
    static Repository repository() {
      InvocationHandler handler =
          (proxy, method, arguments) ->
              method.getDeclaringClass() == Object.class
                  ? method.invoke("repository", arguments)
                  : CurrentLock.hold().name();
      Class<?>[] interfaces = {Repository.class};
      return (Repository)
          Proxy.newProxyInstance(Repository.class.getClassLoader(), interfaces, handler);
    }
  }

  @Test
  void itWorksOnABeanThatIsGeneratedFromAnInterface() {
    try (ConfigurableApplicationContext app = Apps.minimal(GeneratedBean.class)) {
      assertThat(app.getBean(Repository.class).lockName(7)).isEqualTo("row:7");
    }
  }

  @Test
  void aMissingOrMalformedUrlStopsTheApplication() {
    assertThatThrownBy(() -> Apps.minimal(Valid.class, "leasehold.url=").close())
        .hasMessageContaining("set leasehold.url");
    // On a slow machine the agent may not respond during the start; then the first lock fails.
    assertThatThrownBy(
            () -> {
              try (var app = Apps.minimal(Valid.class, "leasehold.url=rdis://localhost")) {
                app.getBean(Valid.class).run();
              }
            })
        .hasStackTraceContaining(InvalidRequestException.class.getName());
  }
}
