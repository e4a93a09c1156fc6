// A change that breaks this program breaks programs of users. It uses what the package offered at
// commit 3c8d29ff beyond `released-b25a8772.test.mjs`, and passes with the package and the binary of
// that commit. It never loses an assertion.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { PrometheusExporter } from "@opentelemetry/exporter-prometheus";
import { MeterProvider } from "@opentelemetry/sdk-metrics";
import * as tracing from "@opentelemetry/sdk-trace-base";
import { connect, InvalidRequestError } from "leasehold-lock";
import { openTelemetry } from "leasehold-lock/opentelemetry";
import { lossOf } from "./support.mjs";

const HOUR = 3_600_000;

/** A ticket that this release has issued, for a lock that no longer exists. */
const OLD_TICKET =
  "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5" +
  "YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081";

const locks = connect("memory:", { label: "ours" });

test("a detached lock is resumed, with and without a callback", async () => {
  const first = await locks.acquire("detached");
  const ticket = await first.detach(HOUR);
  assert.match(ticket, /^lh1\./);
  assert.equal(await locks.tryAcquire("detached"), null);

  const { signal } = new AbortController();
  const second = await locks.resume(ticket, { signal });
  assert.deepEqual([second.name, second.token], ["detached", first.token]);

  const next = await locks.resume(await second.detach(HOUR), (held) => held.detach(HOUR));
  assert.equal(await locks.resume(next, { signal }, (held) => held.token), first.token);
  assert.deepEqual((await locks.inspect("detached")).holders, []);
});

test("a ticket of this release is understood", async () => {
  await assert.rejects(locks.resume(OLD_TICKET), { name: "LostError", reason: "store" });
  await assert.rejects(locks.resume(OLD_TICKET.slice(0, -1)), InvalidRequestError);
});

test("clients of memory: exclude each other", async () => {
  const rival = connect("memory:", { label: "rival" });

  assert.equal(await locks.using("shared", () => rival.tryAcquire("shared")), null);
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

test("OpenTelemetry receives spans and metrics", async () => {
  const exporter = new tracing.InMemorySpanExporter();
  const spanProcessors = [new tracing.SimpleSpanProcessor(exporter)];
  const tracerProvider = new tracing.BasicTracerProvider({ spanProcessors });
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
