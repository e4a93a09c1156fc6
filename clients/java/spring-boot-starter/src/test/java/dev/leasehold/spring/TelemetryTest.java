package dev.leasehold.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatNoException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockAttempt;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockListener;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import dev.leasehold.LockPool;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationHandler;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.prometheusmetrics.PrometheusMeterRegistry;
import io.micrometer.tracing.handler.DefaultTracingObservationHandler;
import io.micrometer.tracing.otel.bridge.OtelCurrentTraceContext;
import io.micrometer.tracing.otel.bridge.OtelTracer;
import io.opentelemetry.api.common.AttributeKey;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import reactor.core.publisher.Mono;

/** The spans that the OpenTelemetry SDK receives, and the meters beside them. */
class TelemetryTest {
  private static final String WAIT = "leasehold.acquire";
  private static final String HOLD = "leasehold.hold";
  private static final String OUTCOME = "leasehold.outcome";
  private static final LockOptions DEFAULTS = LockOptions.defaults();

  @Import(Service.class)
  static class Tracing {
    @Bean
    InMemorySpanExporter exporter() {
      return InMemorySpanExporter.create();
    }

    @Bean
    DefaultTracingObservationHandler handler(InMemorySpanExporter exporter) {
      SdkTracerProvider sdk =
          SdkTracerProvider.builder()
              .addSpanProcessor(SimpleSpanProcessor.create(exporter))
              .build();
      return new DefaultTracingObservationHandler(
          new OtelTracer(sdk.get("test"), new OtelCurrentTraceContext(), event -> {}));
    }
  }

  static class Service {
    @Locked(name = "traced")
    void run(Runnable work) {
      work.run();
    }

    @Locked(name = "traced")
    CompletableFuture<Boolean> future(Runnable work) {
      work.run();
      return CompletableFuture.completedFuture(true);
    }

    @Locked(name = "traced")
    Mono<Boolean> mono(Mono<Boolean> work) {
      return work;
    }
  }

  private static final class App implements AutoCloseable {
    final ConfigurableApplicationContext context;
    final Leasehold locks;
    final Service service;
    final ObservationRegistry registry;
    final InMemorySpanExporter exporter;

    App(String... properties) {
      context = Apps.full(Tracing.class, properties);
      locks = context.getBean(Leasehold.class);
      service = context.getBean(Service.class);
      registry = context.getBean(ObservationRegistry.class);
      exporter = context.getBean(InMemorySpanExporter.class);
      locks.ping(Duration.ofMinutes(2));
    }

    void work() {
      Observation.start("work", registry).stop();
    }

    Stream<SpanData> spans(String name) {
      return exporter.getFinishedSpanItems().stream().filter(span -> span.getName().equals(name));
    }

    /** Returns these attributes of each span with the name, joined by spaces. */
    List<String> values(String name, String... keys) {
      return spans(name)
          .map(span ->
              Stream.of(keys)
                  .map(key -> span.getAttributes().get(AttributeKey.stringKey(key)))
                  .filter(Objects::nonNull)
                  .collect(Collectors.joining(" ")))
          .toList();
    }

    List<String> parents(String name) {
      return spans(name)
          .flatMap(child ->
              exporter.getFinishedSpanItems().stream()
                  .filter(span -> span.getSpanId().equals(child.getParentSpanId())))
          .map(SpanData::getName)
          .toList();
    }

    List<String> scrape() {
      return context.getBean(PrometheusMeterRegistry.class).scrape().lines().toList();
    }

    @Override
    public void close() {
      context.close();
    }
  }

  @Test
  void theWorkOfEachScopedCallIsAChildOfTheHoldWhichIsAChildOfTheCaller() throws Exception {
    try (App app = new App()) {
      Observation request = Observation.start("request", app.registry);
      try (Observation.Scope scope = request.openScope()) {
        app.service.run(app::work);
        app.service.future(app::work).join();
        app.locks
            .withLock("traced", DEFAULTS, () -> Observation.start("work", app.registry))
            .stop();
        app.locks
            .withLockAsync(
                "traced", DEFAULTS, hold -> CompletableFuture.runAsync(app::work, Runnable::run))
            .join();
        assertThat(app.registry.getCurrentObservation()).isSameAs(request);
      }
      Mono<Boolean> work =
          Mono.deferContextual(context -> {
            Observation parent = context.get("micrometer.observation");
            parent.scoped(app::work);
            return Mono.just(true);
          });
      app.service
          .mono(work)
          .contextWrite(view -> view.put("micrometer.observation", request))
          .block();
      request.stop();

      assertThat(app.parents(WAIT)).hasSize(5).containsOnly("request");
      assertThat(app.parents(HOLD)).hasSize(5).containsOnly("request");
      assertThat(app.parents("work")).hasSize(5).containsOnly(HOLD);
    }
  }

  @Test
  void aGrantATimeoutACancellationAndALossHaveTheirSpansAndMetrics() throws Exception {
    try (App app = new App()) {
      app.service.run(app::work);
      Hold hold = app.locks.acquire("counted");
      assertThatThrownBy(
              () -> app.locks.acquire("counted", DEFAULTS.timeout(Duration.ofMillis(50))))
          .isInstanceOf(LockBusyException.class);
      app.locks.acquireAsync("counted", DEFAULTS).cancel(false);
      app.locks.getLock("counted").forceUnlock();
      Apps.await(() -> app.spans(HOLD).count() == 2 && app.scrape().contains("leasehold_held 0.0"));

      assertThat(app.values(WAIT, OUTCOME, "error.type"))
          .containsExactly("granted", "granted", "timeout", "cancelled");
      assertThat(app.values(HOLD, "leasehold.lock.name", OUTCOME, "leasehold.loss.reason"))
          .containsExactly("traced released", "counted lost revoked");
      assertThat(app.values(HOLD, "leasehold.token")).endsWith(Long.toString(hold.token()));
      assertThat(app.spans(HOLD).map(span -> span.getStatus().getStatusCode() == StatusCode.ERROR))
          .containsExactly(false, true);
      List<String> lines = app.scrape();
      assertThat(lines)
          .contains(
              "leasehold_grants_total 2.0",
              "leasehold_failures_total{cause=\"timeout\"} 1.0",
              "leasehold_failures_total{cause=\"cancelled\"} 1.0",
              "leasehold_losses_total{cause=\"revoked\"} 1.0",
              "leasehold_release_seconds_count 1",
              "leasehold_waiting 0.0")
          .noneMatch(line -> line.contains("counted"));
      String manual = Files.readString(Path.of("../../../docs/operations/telemetry.md"));
      String shared = manual.substring(manual.indexOf("## Metrics"), manual.indexOf("### Only"));
      assertThat(lines.stream().filter(line -> line.startsWith("# TYPE leasehold_")))
          .map(line -> line.split(" ", -1)[2].replaceFirst("_max$", ""))
          .hasSameElementsAs(
              Pattern.compile("leasehold_\\w+")
                  .matcher(shared)
                  .results()
                  .map(MatchResult::group)
                  .toList());
    }
  }

  @Test
  void eachKindSurvivesDetachAndResumeBesideABrokenListener() throws Exception {
    try (App app = new App()) {
      app.locks.addListener(new Broken());
      String ticket = "";
      for (LockOptions kind : List.of(DEFAULTS.permits(1, 2), DEFAULTS.read(), DEFAULTS.write())) {
        ticket = app.locks.withLock("passed", kind, hold -> hold.detach(Duration.ofMinutes(1)));
        app.locks.resume(ticket).release();
      }
      String stale = ticket;
      assertThatThrownBy(() -> app.locks.resume(stale)).isInstanceOf(LockLostException.class);
      ticket = app.locks.acquireAll(List.of("one", "two"), DEFAULTS).detach(Duration.ofMinutes(1));
      app.locks.resume(ticket).release();

      assertThat(app.values(HOLD, "leasehold.lock.kind", "leasehold.lock.count", OUTCOME))
          .containsExactlyElementsOf(
              Stream.of("semaphore", "read", "write", "mutex 2")
                  .flatMap(kind -> Stream.of(kind + " detached", kind + " released"))
                  .toList());
      assertThat(app.values(WAIT, OUTCOME, "error.type")).hasSize(9).contains("lost lost");
      assertThat(app.scrape()).contains("leasehold_detached_total 4.0", "leasehold_held 0.0");
    }
  }

  @Test
  void noMethodStartsOnALockThatIsLostWhileAHandlerBlocks() throws Exception {
    try (App app = new App()) {
      app.registry.observationConfig().observationHandler(new SlowHandler(app.locks));
      AtomicInteger calls = new AtomicInteger();

      assertThatThrownBy(() -> app.service.run(calls::incrementAndGet))
          .isInstanceOf(LockLostException.class);
      assertThatThrownBy(() -> app.service.future(calls::incrementAndGet))
          .isInstanceOf(LockLostException.class);
      Mono<Boolean> work = Mono.fromSupplier(() -> calls.incrementAndGet() > 0);
      assertThatThrownBy(() -> app.service.mono(work).block())
          .isInstanceOf(LockLostException.class);

      assertThat(calls).hasValue(0);
      assertThat(app.registry.getCurrentObservation()).isNull();
      Apps.await(() -> app.values(HOLD, OUTCOME).equals(List.of("lost", "lost", "lost")));
    }
  }

  /** Blocks at the start of the work until its lock is lost. */
  private record SlowHandler(Leasehold locks) implements ObservationHandler<Observation.Context> {
    @Override
    public boolean supportsContext(Observation.Context context) {
      return "leasehold.span.hold".equals(context.getName());
    }

    @Override
    public void onScopeOpened(Observation.Context context) {
      locks.getLock("traced").forceUnlock();
      assertThatNoException().isThrownBy(() -> Apps.await(() -> context.getError() != null));
    }
  }

  @Test
  void aPoolIsOneAttemptUnderItsMembersName() throws Exception {
    try (App app = new App();
        var rival = app.locks.acquire("gpu:0")) {
      app.locks
          .getPool("gpu", 2)
          .withLock(hold -> {
            app.work();
            return hold.member();
          });

      assertThat(app.values(WAIT, "leasehold.lock.name")).containsExactly(rival.name(), "gpu:1");
      assertThat(app.values(HOLD, "leasehold.lock.name", OUTCOME))
          .containsExactly("gpu:1 released");
      assertThat(app.parents("work")).containsExactly(HOLD);
      assertThat(app.scrape())
          .contains("leasehold_attempts_total 2.0", "leasehold_grants_total 2.0");
    }
  }

  @Test
  void aPoolReportsItsWaitsWithAndWithoutACount() throws Exception {
    try (App app = new App();
        Hold all = app.locks.getPool("gpus", 2).several(2).acquire()) {
      LockPool patient = app.locks.getPool("gpus", 2);
      LockPool brief =
          app.locks.getPool("gpus", 2, LockOptions.defaults().timeout(Duration.ofMillis(200)));

      for (LockPool pool : List.of(patient, patient.several(2), brief, brief.several(2))) {
        assertThat(pool.tryAcquire()).isEmpty();
      }
      var waits = List.of(patient.acquireAsync(), patient.several(2).acquireAsync());
      assertThat(app.scrape()).contains("leasehold_waiting 2.0");
      waits.forEach(wait -> wait.cancel(false));

      assertThat(app.values(WAIT, "leasehold.lock.name", "leasehold.lock.count", OUTCOME))
          .containsExactly(
              all.name() + " 2 granted",
              "gpus held",
              "gpus held",
              "gpus timeout",
              "gpus timeout",
              "gpus cancelled",
              "gpus cancelled");
      assertThat(app.scrape())
          .contains(
              "leasehold_failures_total{cause=\"held\"} 2.0",
              "leasehold_failures_total{cause=\"timeout\"} 2.0",
              "leasehold_failures_total{cause=\"cancelled\"} 2.0",
              "leasehold_waiting 0.0");
    }
  }

  @Test
  void aPropertyTurnsTheSpansOff() {
    try (App app = new App("management.observations.enable.leasehold=false")) {
      Observation.createNotStarted("request", app.registry)
          .observe(() -> app.service.run(app::work));

      assertThat(app.spans(HOLD)).isEmpty();
      assertThat(app.parents("work")).containsExactly("request");
      assertThat(app.scrape()).contains("leasehold_grants_total 1.0");
    }
  }

  private static final class Broken implements LockListener {
    @Override
    public void onWaitStarted(LockAttempt attempt) {
      throw new IllegalStateException("a bug");
    }

    @Override
    public void onWaitEnded(LockAttempt attempt) {
      onWaitStarted(attempt);
    }

    @Override
    public void onHoldEnded(LockAttempt attempt) {
      onWaitStarted(attempt);
    }

    @Override
    public Runnable onWorkStarted(LockAttempt attempt) {
      return () -> onWaitStarted(attempt);
    }
  }
}
