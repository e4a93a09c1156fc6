package shop;

import static java.lang.constant.ConstantDescs.INIT_NAME;
import static java.lang.constant.ConstantDescs.MTD_void;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.Locked;
import jakarta.annotation.PostConstruct;
import java.lang.classfile.ClassFile;
import java.lang.classfile.CodeBuilder;
import java.lang.constant.ClassDesc;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.annotation.Scope;
import org.springframework.context.event.EventListener;
import org.springframework.core.PriorityOrdered;
import org.springframework.scheduling.annotation.Scheduled;

/** What the start-up check rejects, and what it only warns about. */
class VerificationTest {
  private static final AtomicInteger RUNS = new AtomicInteger();

  static class Schema {
    @Locked("schema")
    public void migrate() {
      RUNS.incrementAndGet();
    }
  }

  static class Annotated implements Cloneable {
    @PostConstruct
    @Locked("schema")
    public void migrate() {
      RUNS.incrementAndGet();
    }
  }

  static class LikeACallback {
    @Locked("schema")
    public void afterPropertiesSet() {
      RUNS.incrementAndGet();
    }

    @Locked("schema")
    public void close() {
      RUNS.incrementAndGet();
    }
  }

  static class InheritedInit extends LikeACallback implements InitializingBean {}

  static class InheritedClose extends LikeACallback implements AutoCloseable {}

  static class InitMethod {
    @Bean(initMethod = "migrate")
    Schema schema() {
      return new Schema();
    }
  }

  static class DestroyMethod {
    @Bean(destroyMethod = "migrate")
    Schema schema() {
      return new Schema();
    }
  }

  static class InferredClose {
    @Bean
    LikeACallback bean() {
      return new LikeACallback();
    }
  }

  static class LazyBehindInterface {
    @Bean
    @Lazy
    Cloneable bean() {
      return new Annotated();
    }
  }

  @BeforeEach
  void resetRuns() {
    RUNS.set(0);
  }

  @ParameterizedTest
  @ValueSource(
      classes = {
        Annotated.class,
        InheritedInit.class,
        InheritedClose.class,
        InitMethod.class,
        DestroyMethod.class,
        InferredClose.class,
        LazyBehindInterface.class
      })
  void lifecycleCallbackIsRejectedBeforeItRuns(Class<?> bean) {
    assertThatThrownBy(
            () -> {
              try (App app = App.start(bean)) {
                app.context().getBeansOfType(Cloneable.class);
              }
            })
        .hasMessageContaining("lifecycle methods");

    assertThat(RUNS).hasValue(0);
  }

  @Scope("prototype")
  static class Prototype extends InheritedClose {}

  static class NotDestroyed {
    @Bean(destroyMethod = "")
    InheritedClose bean() {
      return new InheritedClose();
    }
  }

  static class Disposable extends InheritedClose implements DisposableBean {
    @Override
    public void destroy() {}
  }

  @ParameterizedTest
  @ValueSource(
      classes = {LikeACallback.class, Prototype.class, NotDestroyed.class, Disposable.class})
  void methodThatSpringNeverCallsIsAccepted(Class<?> bean) {
    try (App app = App.start(bean)) {
      app.bean(LikeACallback.class).close();

      assertThat(app.warnings()).isEmpty();
    }

    assertThat(RUNS).hasValue(1);
  }

  record EarlyProcessor() implements BeanPostProcessor, PriorityOrdered {
    @Override
    public int getOrder() {
      return 0;
    }
  }

  @Import(Schema.class)
  static class UsedByPostProcessor {
    @Bean
    static EarlyProcessor processor(Schema schema) {
      schema.migrate();
      return new EarlyProcessor();
    }
  }

  @Test
  void beanWithoutProxyIsRejectedBeforeItIsUsed() {
    assertThatThrownBy(() -> App.start(UsedByPostProcessor.class))
        .hasMessageContaining("has no proxy");

    assertThat(RUNS).hasValue(0);
  }

  static class PublicCaller extends Schema {
    public void deploy() {
      migrate();
    }
  }

  public static class InheritedCaller extends PublicCaller {}

  static class InLambda extends Schema {
    public void deploy() {
      List.of(1).forEach(element -> migrate());
    }
  }

  static class ExecutedReference extends Schema {
    public void deploy(Executor executor) {
      executor.execute(this::migrate);
    }
  }

  static class PrivateHelpers extends Schema {
    public void release() {
      retry(3);
    }

    private void deploy(int attempts) {
      migrate();
      retry(attempts - 1);
    }

    private void retry(int attempts) {
      if (attempts > 0) {
        deploy(attempts);
      }
    }
  }

  static class Listener extends Schema {
    @EventListener(String.class)
    void deploy() {
      migrate();
    }
  }

  static class Timer extends Schema {
    @Scheduled(cron = "-")
    void deploy() {
      migrate();
    }
  }

  @ParameterizedTest
  @ValueSource(
      classes = {
        PublicCaller.class,
        Timer.class,
        InheritedCaller.class,
        InLambda.class,
        ExecutedReference.class,
        PrivateHelpers.class,
        Listener.class
      })
  void certainSelfCallIsRejected(Class<?> bean) {
    assertThatThrownBy(() -> App.start(bean))
        .hasMessageContainingAll("deploy", "calls it on `this`");
  }

  static class PackagePrivateCaller extends Schema {
    void deploy() {
      migrate();
    }
  }

  static class LockedCaller extends Schema {
    @Locked("other")
    public void deploy() {
      migrate();
    }
  }

  interface Guard {
    void lock(String name);
  }

  static class BehindOwnGuard extends Schema {
    public void deploy(Guard guard) {
      guard.lock("schema");
      migrate();
    }
  }

  static class InReturnedLambda extends Schema {
    public Runnable deploy() {
      return () -> migrate();
    }
  }

  static class MethodReference extends Schema {
    public Runnable deploy() {
      return this::migrate;
    }
  }

  static class AssertingCaller extends Schema {
    public void deploy() {
      CurrentLock.assertHeld();
      migrate();
    }
  }

  @ParameterizedTest
  @ValueSource(
      classes = {
        PackagePrivateCaller.class,
        LockedCaller.class,
        BehindOwnGuard.class,
        InReturnedLambda.class,
        MethodReference.class,
        AssertingCaller.class
      })
  void otherSelfCallCausesOneWarning(Class<?> bean) {
    try (App app = App.start(bean)) {
      assertThat(app.warnings()).singleElement().asString().contains("deploy", "on `this`");
    }
  }

  @Test
  void selfInjectionPassesTheStrictestCheck() {
    try (App app =
        App.start(CorrectApplicationsTest.ThroughTheProxy.class, "leasehold.verify=fail")) {
      assertThat(app.warnings()).isEmpty();
    }
  }

  @Test
  void unreadableClassCausesAWarningButNoFailure() throws Exception {
    try (App app = App.start(defineSchemaWithoutClassFile(), "leasehold.verify=fail")) {
      assertThat(app.warnings())
          .singleElement()
          .asString()
          .contains("shop.GeneratedSchema is unreadable");
    }
  }

  private static Class<?> defineSchemaWithoutClassFile() throws IllegalAccessException {
    ClassDesc parent = ClassDesc.of(Schema.class.getName());
    Consumer<CodeBuilder> constructor =
        code -> code.aload(0).invokespecial(parent, INIT_NAME, MTD_void).return_();

    byte[] bytecode =
        ClassFile.of()
            .build(
                ClassDesc.of("shop.GeneratedSchema"),
                type ->
                    type.withSuperclass(parent)
                        .withMethodBody(INIT_NAME, MTD_void, ClassFile.ACC_PUBLIC, constructor));
    return MethodHandles.lookup().defineClass(bytecode);
  }

  interface Migration {
    @Locked("schema")
    void migrate();
  }

  static class LambdaAndProxy {
    @Bean
    Migration lambda() {
      return RUNS::incrementAndGet;
    }

    @Bean
    Migration proxy() {
      return (Migration)
          Proxy.newProxyInstance(
              Migration.class.getClassLoader(),
              new Class<?>[] {Migration.class},
              (_, method, arguments) -> method.invoke(lambda(), arguments));
    }
  }

  @Test
  void lambdaOrProxyCausesNoWarning() {
    try (App app = App.start(LambdaAndProxy.class)) {
      assertThat(app.warnings()).isEmpty();
    }
  }

  @Test
  void propertyTurnsAWarningIntoAFailure() {
    assertThatThrownBy(() -> App.start(LockedCaller.class, "leasehold.verify=fail"))
        .hasMessageContaining("may not take effect");
  }

  static class TwoMistakes extends PublicCaller {
    @Locked("schema")
    public Supplier<Boolean> plan() {
      boolean wasHeld = App.isHeld("schema");
      return () -> wasHeld;
    }
  }

  /** YAML reads {@code off} as {@code false}. */
  @ParameterizedTest
  @CsvSource({"warn, 2", "OFF, 0", "false, 0"})
  void propertyLetsAnApplicationWithMistakesRun(String value, int warnings) {
    try (App app = App.start(TwoMistakes.class, "leasehold.verify=" + value)) {
      assertThat(app.bean(TwoMistakes.class).plan().get()).isTrue();
      assertThat(app.warnings()).hasSize(warnings);
    }
  }
}
