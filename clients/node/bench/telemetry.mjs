// Prints this process's CPU time per acquire and release: `node bench/telemetry.mjs [on]`.

import { connect } from "leasehold-lock";

const [TASKS, CYCLES, WARM_UP_ROUNDS, ROUNDS] = [64, 60, 8, 15];

/** Records every span, and discards it in batches. */
async function instrument() {
  const { context } = await import("@opentelemetry/api");
  const { AsyncLocalStorageContextManager } = await import("@opentelemetry/context-async-hooks");
  const { PrometheusExporter } = await import("@opentelemetry/exporter-prometheus");
  const { MeterProvider } = await import("@opentelemetry/sdk-metrics");
  const { BasicTracerProvider, BatchSpanProcessor } = await import("@opentelemetry/sdk-trace-base");
  const { openTelemetry } = await import("leasehold-lock/opentelemetry");
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  const spanProcessors = [new BatchSpanProcessor({ export: (_, done) => done({ code: 0 }) })];
  const readers = [new PrometheusExporter({ preventServerStart: true })];
  return openTelemetry({
    tracerProvider: new BasicTracerProvider({ spanProcessors }),
    meterProvider: new MeterProvider({ readers }),
  });
}

const locks = connect("memory:", process.argv[2] === "on" ? { listener: await instrument() } : {});
async function cycles(_, task) {
  for (let cycle = 0; cycle < CYCLES; cycle++) await locks.using(`cost:${task}`, () => {});
}

const times = [];
for (let round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
  const began = process.cpuUsage();
  await Promise.all(Array.from({ length: TASKS }, cycles));
  const { user, system } = process.cpuUsage(began);
  if (round >= 0) times.push((user + system) / TASKS / CYCLES);
}
console.log(`${times.sort((a, b) => a - b)[ROUNDS >> 1].toFixed(1)} µs`);
