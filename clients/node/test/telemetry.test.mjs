// Listeners, and the spans and metrics that the OpenTelemetry SDK receives.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { context, metrics as globalMetrics, SpanStatusCode } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { PrometheusExporter, PrometheusSerializer } from "@opentelemetry/exporter-prometheus";
import { MeterProvider } from "@opentelemetry/sdk-metrics";
import * as tracing from "@opentelemetry/sdk-trace";
import { BusyError, connect, InvalidRequestError, LostError } from "leasehold-lock";
import { openTelemetry } from "leasehold-lock/opentelemetry";
import { lossOf, PACKAGE, startRedis } from "./support.mjs";

const { url: server } = await startRedis();
// A recovery would restore the locks that these tests flush.
const url = `${server}?recovery=off`;
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());

/** Returns a client that reports to the SDK, and readers for its exporters. */
function backend(wrap = (listener) => listener) {
  const exporter = new tracing.InMemorySpanExporter();
  const spanProcessors = [new tracing.SimpleSpanProcessor({ exporter })];
  const tracerProvider = new tracing.TracerProvider({ spanProcessors });
  const reader = new PrometheusExporter({ preventServerStart: true });
  const meterProvider = new MeterProvider({ readers: [reader] });
  const spans = (name) => exporter.getFinishedSpans().filter((span) => span.name === name);
  const parentOf = ({ parentSpanContext }) =>
    exporter
      .getFinishedSpans()
      .find((span) => span.spanContext().spanId === parentSpanContext.spanId);
  return {
    locks: connect(url, { listener: wrap(openTelemetry({ tracerProvider, meterProvider })) }),
    inSpan: (name, work) =>
      tracerProvider.getTracer("test").startActiveSpan(name, async (span) => {
        await work?.();
        span.end();
      }),
    spans,
    values: (name, key = "leasehold.outcome") => spans(name).map((span) => span.attributes[key]),
    parents: (name) => spans(name).map((span) => parentOf(span).name),
    metrics: () => scrape(reader),
  };
}

async function scrape(reader) {
  const { resourceMetrics } = await reader.collect();
  const text = new PrometheusSerializer().serialize(resourceMetrics);
  const plain = text
    .replace(/otel_scope_\w+="[^"]*",?/g, "")
    .replace(/,}|{}/g, (match) => (match === "{}" ? "" : "}"));
  const samples = [...plain.matchAll(/^leasehold_(\S+) (\S+)/gm)];
  return Object.fromEntries(samples.map(([, series, value]) => [series, Number(value)]));
}

test("the wait and the hold are children of the caller, and the work is a child of the hold", async () => {
  const { locks, inSpan, spans, parents } = backend();
  const tokens = [];
  const request = (name) =>
    inSpan(name, async () => {
      await locks.using("tree", async ({ token }) => {
        tokens.push(token);
        await nextTurn();
        await inSpan("work");
      });
      await inSpan("after");
    });

  await Promise.all([request("a"), request("b")]);

  assert.deepEqual(parents("work"), ["leasehold.hold", "leasehold.hold"]);
  assert.deepEqual(parents("after").sort(), ["a", "b"]);
  for (const [name, outcome] of [
    ["leasehold.acquire", "granted"],
    ["leasehold.hold", "released"],
  ]) {
    assert.deepEqual(parents(name).sort(), ["a", "b"]);
    assert.equal(spans(name)[0].status.code, SpanStatusCode.UNSET);
    assert.deepEqual(spans(name)[0].attributes, {
      "leasehold.lock.name": "tree",
      "leasehold.lock.kind": "mutex",
      "leasehold.token": String(tokens[0]),
      "leasehold.outcome": outcome,
    });
  }
});

test("a grant, a timeout and a loss have the metrics of the manual", async () => {
  const { locks, spans, values, metrics } = backend();
  assert.equal((await metrics())['losses_total{cause="revoked"}'], 0);
  assert.equal((await metrics()).success_ratio, undefined);

  await locks.using("counted", async () => {
    await assert.rejects(locks.acquire("counted", { timeout: 50 }), BusyError);
    assert.equal(await locks.tryAcquire("counted"), null);
  });
  const held = await locks.acquire("counted");
  await locks.revoke("counted");
  await lossOf(held);
  assert.deepEqual(values("leasehold.hold"), ["released", "lost"]);
  await assert.rejects(held.release(), LostError);
  await assert.rejects(locks.acquire(""), InvalidRequestError);

  assert.deepEqual(values("leasehold.acquire"), [
    "granted",
    "timeout",
    "held",
    "granted",
    "config",
  ]);
  assert.deepEqual(values("leasehold.acquire", "error.type").filter(Boolean), ["config"]);
  assert.deepEqual(values("leasehold.hold", "leasehold.loss.reason"), [undefined, "revoked"]);
  assert.equal(spans("leasehold.hold")[1].status.code, SpanStatusCode.ERROR);
  const seen = await metrics();
  for (const [series, value] of Object.entries({
    attempts_total: 5,
    grants_total: 2,
    'failures_total{cause="timeout"}': 1,
    'failures_total{cause="held"}': 1,
    'releases_total{answer="released"}': 1,
    'losses_total{cause="revoked"}': 1,
    waiting: 0,
    held: 0,
    success_ratio: 0.4,
    'acquire_seconds_bucket{outcome="timeout",le="0.025"}': 0,
    'acquire_seconds_bucket{outcome="timeout",le="15"}': 1,
    hold_seconds_count: 2,
    release_seconds_count: 1,
    mean_hold_seconds: seen.hold_seconds_sum / 2,
  })) {
    assert.equal(seen[series], value, series);
  }
  assert.doesNotMatch(Object.keys(seen).join(), /counted/);
  const manual = fs.readFileSync(join(PACKAGE, "../../docs/operations/telemetry.md"), "utf8");
  const shared = manual.split("## Metrics")[1].split("###")[0];
  const families = Object.keys(seen).map((series) =>
    series.replace(/(_bucket|_sum|_count)?({.*)?$/, ""),
  );
  assert.deepEqual(new Set(families), new Set(shared.match(/(?<=`leasehold_)\w+/g)));
});

test("a flush that the release finds is a loss by the store", async () => {
  const { locks, metrics } = backend();

  const flushed = locks.using("flushed", () =>
    execFileSync("redis-cli", ["-u", server, "flushall"]),
  );

  await assert.rejects(flushed, { reason: "store" });
  assert.equal((await metrics())['losses_total{cause="store"}'], 1);
});

test("each kind survives detach and resume", async () => {
  const { locks, inSpan, values, parents, metrics } = backend();
  const kinds = {
    semaphore: locks.semaphore("passed", 2),
    read: locks.readLock("passed"),
    write: locks.writeLock("passed"),
    mutex: locks.lockAll(["passed", "passed:too"]),
  };

  let ticket;
  for (const lock of Object.values(kinds)) {
    ticket = await lock.using((held) => held.detach(60_000));
    await locks.resume(ticket, () => inSpan("work"));
  }
  await assert.rejects(locks.resume(ticket), LostError);

  assert.deepEqual(values("leasehold.hold"), Array(4).fill(["detached", "released"]).flat());
  const twice = Object.keys(kinds).flatMap((kind) => [kind, kind]);
  assert.deepEqual(values("leasehold.hold", "leasehold.lock.kind"), twice);
  assert.deepEqual(values("leasehold.hold", "leasehold.lock.count").filter(Boolean), [2, 2]);
  const names = [...Array(8).fill("passed"), undefined];
  assert.deepEqual(values("leasehold.acquire", "leasehold.lock.name"), names);
  assert.equal(values("leasehold.acquire").at(-1), "lost");
  assert.deepEqual(parents("work"), Array(4).fill("leasehold.hold"));
  const { detached_total, held } = await metrics();
  assert.deepEqual([detached_total, held], [4, 0]);
});

test("a signal and a closed client end the span of a wait", async () => {
  const { locks, values, metrics } = backend();
  const held = await locks.acquire("cancelled");
  const controller = new AbortController();
  const aborted = locks.acquire("cancelled", { signal: controller.signal });
  const closed = locks.acquire("cancelled");
  assert.equal((await metrics()).waiting, 2);

  controller.abort(new LostError("outer", "expired", "it is the reason of another lock's signal"));
  await assert.rejects(aborted);
  await Promise.all([assert.rejects(closed), locks.close()]);
  await held.release();

  assert.deepEqual(values("leasehold.acquire"), ["granted", "cancelled", "cancelled"]);
  assert.equal((await metrics()).waiting, 0);
});

const block = (time) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, time);

/** Returns a backend whose listener calls `delay` before the first `event`. */
function slowBackend(event, delay) {
  let calls = 0;
  return backend((listener) => ({
    ...listener,
    [event](...details) {
      if (calls++ === 0) delay();
      listener[event](...details);
    },
  }));
}

test("a grant that expires while a listener blocks is requested again", async () => {
  const { locks, values, metrics } = slowBackend("onAcquired", () => block(400));

  const held = await locks.acquire("slow", { maxHold: 300 });
  await held.release().catch(() => {}); // on a slow machine, it may have expired too

  assert.equal(values("leasehold.hold")[0], "lost");
  assert.ok(held.token > BigInt(values("leasehold.hold", "leasehold.token")[0]));
  const seen = await metrics();
  const holds = values("leasehold.hold").length;
  assert.deepEqual([seen.attempts_total, seen.waiting, seen.held], [holds, 0, 0]);
});

test("a grant that expires in a listener is not requested after the timeout", async () => {
  await (await connect(url).acquire("late")).release(); // starts the agent
  for (const timeout of [0, 300]) {
    const { locks, metrics } = slowBackend("onAcquired", () => block(400));

    await assert.rejects(locks.acquire(`late:${timeout}`, { maxHold: 300, timeout }), LostError);

    const seen = await metrics();
    assert.deepEqual([seen.attempts_total, seen.waiting, seen.held], [1, 0, 0]);
  }
});

test("each abort that is due precedes the listener, and the work after a blocked one", async () => {
  const signals = [];
  const seen = [];
  const { locks, values } = slowBackend("onEnded", () => {
    seen.push(signals[0].aborted, signals[1].aborted);
    block(2000);
    queueMicrotask(() => seen.push(signals[2].aborted));
  });
  const holds = await Promise.all(
    [3000, 3000, 5000].map((maxHold, index) => locks.acquire(`due:${index}`, { maxHold })),
  );
  signals.push(...holds.map((held) => held.signal));

  block(3100);
  for (const held of holds) await assert.rejects(held.release(), LostError);

  assert.deepEqual(seen, [true, true, true]);
  assert.deepEqual(values("leasehold.hold"), ["lost", "lost", "lost"]);
});

test("no work starts on a lock that expires while `aroundWork` blocks", async () => {
  const { locks, values } = slowBackend("aroundWork", () => block(400));

  await assert.rejects(
    locks.using("slow:work", { maxHold: 300 }, () => assert.fail("it has started")),
    LostError,
  );

  assert.equal(values("leasehold.hold").at(-1), "lost");
});

test("`resume` rejects if its lock is lost while a listener blocks", async () => {
  const ticket = await (await connect(url).acquire("slow:resumed", { ttl: 5000 })).detach(60_000);
  const { locks, values } = slowBackend("onAcquired", () => {
    execFileSync("redis-cli", ["-u", server, "flushall"]);
    block(5000); // until the lease has expired
  });

  await assert.rejects(locks.resume(ticket), LostError);

  assert.deepEqual(values("leasehold.hold"), ["lost"]);
});

test("listeners add up, also if the SDK starts after them", async (t) => {
  const clients = [0, 1].map(() => connect(url, { listener: openTelemetry() }));
  const reader = new PrometheusExporter({ preventServerStart: true });
  globalMetrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
  t.after(() => globalMetrics.disable());

  for (const locks of clients) await locks.using("late", () => {});

  assert.equal((await scrape(reader)).grants_total, 2);
});

for (const [how, fail] of Object.entries({
  throws: () => assert.fail("a bug"),
  rejects: async () => assert.fail("a bug"),
})) {
  test(`a listener that ${how} harms no lock`, async (t) => {
    const warnings = t.mock.method(process, "emitWarning", () => {});
    const events = ["onAttempt", "onAcquired", "onFailed", "onEnded", "aroundWork"];
    const locks = connect(url, {
      listener: Object.fromEntries(events.map((event) => [event, fail])),
    });

    assert.equal(await locks.using(how, () => locks.tryAcquire(how)), null);
    assert.equal(warnings.mock.callCount(), 6);
    const revoked = (held) => locks.revoke(how).then(() => lossOf(held));
    await assert.rejects(locks.using(how, { timeout: 0 }, revoked), { reason: "revoked" });
  });
}

test("a listener can neither repeat the work nor hide its error", async () => {
  const locks = connect(url, { listener: { aroundWork: (_, start) => [start(), start()] } });
  let calls = 0;

  await assert.rejects(
    locks.using("once", () => assert.fail(`call ${++calls}`)),
    /call 1/,
  );

  assert.equal(calls, 1);
  assert.throws(() => connect(url, { listener: openTelemetry }), InvalidRequestError);
});

test("the counters go on after a reload of the module", async () => {
  const require = createRequire(import.meta.url);
  const reader = new PrometheusExporter({ preventServerStart: true });
  const meterProvider = new MeterProvider({ readers: [reader] });

  for (const grants of [1, 2, 3]) {
    delete require.cache[require.resolve("leasehold-lock/opentelemetry")];
    const listener = require("leasehold-lock/opentelemetry").openTelemetry({ meterProvider });

    const seen = await connect(url, { listener }).using("reloaded", () => scrape(reader));

    assert.deepEqual([seen.grants_total, seen.held], [grants, 1]);
  }
});
