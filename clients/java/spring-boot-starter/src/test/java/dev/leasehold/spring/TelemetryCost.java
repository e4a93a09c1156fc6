package dev.leasehold.spring;

import com.sun.management.OperatingSystemMXBean;
import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockOptions;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.prometheusmetrics.PrometheusConfig;
import io.micrometer.prometheusmetrics.PrometheusMeterRegistry;
import io.micrometer.tracing.handler.DefaultTracingObservationHandler;
import io.micrometer.tracing.otel.bridge.OtelCurrentTraceContext;
import io.micrometer.tracing.otel.bridge.OtelTracer;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.export.BatchSpanProcessor;
import io.opentelemetry.sdk.trace.export.SpanExporter;
import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.IntStream;

/** Prints the CPU time of this JVM per acquire and release: {@code TelemetryCost URL [on]}. */
final class TelemetryCost {
  private static final int THREADS = 64;
  private static final int CYCLES = 50;
  private static final int WARM_UP_ROUNDS = 15;
  private static final int ROUNDS = 11;

  private TelemetryCost() {}

  public static void main(String[] arguments) throws Exception {
    OperatingSystemMXBean system = ManagementFactory.getPlatformMXBean(OperatingSystemMXBean.class);
    ExecutorService threads = Executors.newFixedThreadPool(THREADS);
    try (Leasehold locks = Leasehold.connect(arguments[0])) {
      if (arguments.length > 1) {
        instrument(locks);
      }
      List<Callable<Boolean>> callers =
          IntStream.range(0, THREADS).mapToObj(thread -> cycles(locks, "cost:" + thread)).toList();
      long began = 0;
      for (int round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
        began = round == 0 ? system.getProcessCpuTime() : began;
        for (Future<Boolean> done : threads.invokeAll(callers)) {
          done.get();
        }
      }
      double micros = (system.getProcessCpuTime() - began) / 1e3;
      System.out.printf("%.1f us%n", micros / ROUNDS / THREADS / CYCLES);
    } finally {
      threads.shutdown();
    }
  }

  private static Callable<Boolean> cycles(Leasehold locks, String name) {
    return () -> {
      for (int cycle = 0; cycle < CYCLES; cycle++) {
        locks.withLock(name, LockOptions.defaults(), Hold::token);
      }
      return true;
    };
  }

  /** Records every span, and discards it in batches. */
  private static void instrument(Leasehold locks) {
    new LeaseholdMetrics(locks).bindTo(new PrometheusMeterRegistry(PrometheusConfig.DEFAULT));
    BatchSpanProcessor batches = BatchSpanProcessor.builder(SpanExporter.composite()).build();
    SdkTracerProvider sdk = SdkTracerProvider.builder().addSpanProcessor(batches).build();
    OtelTracer tracer = new OtelTracer(sdk.get("cost"), new OtelCurrentTraceContext(), event -> {});
    ObservationRegistry registry = ObservationRegistry.create();
    registry.observationConfig().observationHandler(new DefaultTracingObservationHandler(tracer));
    locks.addListener(new LeaseholdObservations(registry));
  }
}
