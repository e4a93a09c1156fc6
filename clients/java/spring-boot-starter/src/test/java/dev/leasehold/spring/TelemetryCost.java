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
import java.util.Arrays;

/** Prints the CPU time of this JVM per acquire and release: {@code TelemetryCost URL [on]}. */
final class TelemetryCost {
  private static final int CYCLES = 2000;
  private static final int WARM_UP_ROUNDS = 15;
  private static final int ROUNDS = 11;

  private TelemetryCost() {}

  public static void main(String[] arguments) throws InterruptedException {
    OperatingSystemMXBean system = ManagementFactory.getPlatformMXBean(OperatingSystemMXBean.class);
    double[] micros = new double[ROUNDS];
    try (Leasehold locks = Leasehold.connect(arguments[0])) {
      if (arguments.length > 1) {
        instrument(locks);
      }
      for (int round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
        long began = system.getProcessCpuTime();
        for (int cycle = 0; cycle < CYCLES; cycle++) {
          locks.withLock("cost", LockOptions.defaults(), Hold::token);
        }
        micros[Math.max(round, 0)] = (system.getProcessCpuTime() - began) / 1e3 / CYCLES;
      }
    }
    Arrays.sort(micros);
    System.out.printf("%.1f us%n", micros[ROUNDS / 2]);
  }

  /** Records every span, and discards it in batches. */
  private static void instrument(Leasehold locks) {
    new LeaseholdMetrics(locks).bindTo(new PrometheusMeterRegistry(PrometheusConfig.DEFAULT));
    BatchSpanProcessor batches = BatchSpanProcessor.builder(SpanExporter.composite()).build();
    SdkTracerProvider sdk = SdkTracerProvider.builder().addSpanProcessor(batches).build();
    OtelTracer tracer = new OtelTracer(sdk.get("cost"), new OtelCurrentTraceContext(), it -> {});
    ObservationRegistry registry = ObservationRegistry.create();
    registry.observationConfig().observationHandler(new DefaultTracingObservationHandler(tracer));
    locks.addListener(new LeaseholdObservations(registry));
  }
}
