// Compatibility tests for listeners and OpenTelemetry.
// A change that breaks them breaks users' programs.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { PrometheusExporter } from "@opentelemetry/exporter-prometheus";
import { MeterProvider } from "@opentelemetry/sdk-metrics";
import * as tracing from "@opentelemetry/sdk-trace";
import { connect } from "leasehold-lock";
import { openTelemetry } from "leasehold-lock/opentelemetry";
import { lossOf } from "./support.mjs";

const locks = connect("memory:", { label: "ours" });

test("a listener sees attempts and holds", async () => {
  const events = [];
  let ended;
  const listener = {
    onAttempt: (attempt) => events.push(attempt.outcome),
    onAcquired: (attempt) => events.push(attempt.outcome),
    onFailed: (attempt) => events.push(attempt.outcome),
    onEnded: (attempt) => (ended = attempt),
    aroundWork(_attempt, start) {
      events.push("work");
      start();
    },
  };
  const client = connect("memory:", { listener });

  const token = await client.using("observed", async (held) => {
    await client.tryAcquire("observed");
    return held.token;
  });

  assert.deepEqual(events, ["waiting", "granted", "work", "waiting", "held"]);
  assert.deepEqual([ended.names, ended.kind, ended.token], [["observed"], "mutex", token]);
  assert.equal(ended.outcome, "released");
  assert(ended.waitTime >= 0 && ended.holdTime >= 0 && ended.releaseTime >= 0);
});

test("a hold shows its loss in aborted and error, and a listener sees the reason", async () => {
  let ended;
  const listener = { onEnded: (attempt) => (ended = attempt) };
  const held = await connect("memory:", { listener }).acquire("revoked");
  assert.deepEqual([held.aborted, held.error], [false, undefined]);

  await Promise.all([lossOf(held), locks.revoke("revoked")]);

  assert.deepEqual([held.aborted, held.error.reason], [true, "revoked"]);
  await assert.rejects(held.release(), { name: "LostError" });
  assert.deepEqual([ended.outcome, ended.reason], ["lost", "revoked"]);
});

test("OpenTelemetry receives spans and metrics", async () => {
  const exporter = new tracing.InMemorySpanExporter();
  const spanProcessors = [new tracing.SimpleSpanProcessor({ exporter })];
  const tracerProvider = new tracing.TracerProvider({ spanProcessors });
  const reader = new PrometheusExporter({ preventServerStart: true });
  const meterProvider = new MeterProvider({ readers: [reader] });
  const client = connect("memory:", { listener: openTelemetry({ tracerProvider, meterProvider }) });

  const token = await client.using("traced", (held) => held.token);

  const [acquire, hold] = exporter.getFinishedSpans();
  assert.deepEqual([acquire.name, hold.name], ["leasehold.acquire", "leasehold.hold"]);
  assert.equal(hold.attributes["leasehold.lock.name"], "traced");
  assert.equal(hold.attributes["leasehold.lock.kind"], "mutex");
  assert.equal(hold.attributes["leasehold.token"], String(token));
  assert.equal(hold.attributes["leasehold.outcome"], "released");

  const { resourceMetrics } = await reader.collect();
  const names = resourceMetrics.scopeMetrics[0].metrics.map(({ descriptor }) => descriptor.name);
  assert(names.includes("leasehold.grants"), names.join());
});

test("the OpenTelemetry listener can be required, and needs no options", () => {
  const required = createRequire(import.meta.url)("leasehold-lock/opentelemetry");

  assert.equal(typeof required.openTelemetry().onAttempt, "function");
});
