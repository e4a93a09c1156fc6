// Spans and metrics through the OpenTelemetry API. docs/operations/telemetry.md defines the names.

import { context, metrics, SpanStatusCode, trace } from "@opentelemetry/api";
import type * as api from "@opentelemetry/api";
import type { Attempt, LockListener } from "./listener.js";

/** Each provider defaults to the global one. */
export interface OpenTelemetryOptions {
  tracerProvider?: api.TracerProvider | undefined;
  meterProvider?: api.MeterProvider | undefined;
}

const SCOPE = "leasehold";
const BUCKETS = [
  0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 15, 60, 300,
  900, 3600,
];
const EXPECTED_FAILURES = ["held", "timeout", "cancelled"];
const ERRORS = ["unavailable", "config", "permission", "unsupported", "lost", "other"];
const LOSS_CAUSES = new Map<string | undefined, string>([
  ["max_hold", "ended"],
  ["expired", "expired"],
  ["silence", "expired"],
  ["stopped", "expired"],
  ["revoked", "revoked"],
  ["store", "store"],
  ["other", "other"],
]);

/** A provider keeps one value of each gauge, so all copies of this module share its instruments. */
const METRICS = Symbol.for("leasehold-lock.metrics");

/** Returns a listener for `connect(url, { listener })` that reports spans and metrics. */
export function openTelemetry(options: OpenTelemetryOptions = {}): LockListener {
  const spans = new Spans((options.tracerProvider ?? trace).getTracer(SCOPE));
  // The API has no proxy for a meter, and the SDK may be started after this call.
  const currentMetrics = (): Metrics =>
    metricsOf(options.meterProvider ?? metrics.getMeterProvider());
  currentMetrics();
  const open = new WeakMap<Attempt, Metrics>();
  return {
    onAttempt(attempt) {
      const counts = currentMetrics();
      open.set(attempt, counts);
      counts.onAttempt();
      spans.onAttempt(attempt);
    },
    onAcquired(attempt) {
      open.get(attempt)?.onWaitEnded(attempt);
      spans.onAcquired(attempt);
    },
    onFailed(attempt) {
      open.get(attempt)?.onWaitEnded(attempt);
      spans.end(attempt, ERRORS.includes(attempt.outcome) ? attempt.outcome : undefined);
    },
    onEnded(attempt) {
      open.get(attempt)?.onEnded(attempt);
      spans.end(attempt, attempt.reason);
    },
    aroundWork: (attempt, start) => spans.aroundWork(attempt, start),
  };
}

class Spans {
  readonly #tracer: api.Tracer;
  /** The caller's context, and the span of the wait or of the hold. */
  readonly #open = new WeakMap<Attempt, { caller: api.Context; span: api.Span }>();

  constructor(tracer: api.Tracer) {
    this.#tracer = tracer;
  }

  onAttempt(attempt: Attempt): void {
    this.#start("leasehold.acquire", attempt, context.active());
  }

  onAcquired(attempt: Attempt): void {
    const wait = this.#open.get(attempt);
    if (!wait) return;
    wait.span.setAttributes(attributesOf(attempt));
    this.end(attempt, undefined);
    this.#start("leasehold.hold", attempt, wait.caller);
  }

  aroundWork(attempt: Attempt, start: () => void): void {
    const hold = this.#open.get(attempt);
    if (hold) context.with(trace.setSpan(hold.caller, hold.span), start);
  }

  end(attempt: Attempt, error: string | undefined): void {
    const span = this.#open.get(attempt)?.span;
    if (!span) return;
    span.setAttribute("leasehold.outcome", attempt.outcome);
    if (attempt.reason) span.setAttribute("leasehold.loss.reason", attempt.reason);
    if (error) span.setAttribute("error.type", error).setStatus({ code: SpanStatusCode.ERROR });
    span.end();
  }

  #start(name: string, attempt: Attempt, caller: api.Context): void {
    const span = this.#tracer.startSpan(name, { attributes: attributesOf(attempt) }, caller);
    this.#open.set(attempt, { caller, span });
  }
}

function attributesOf({ names, kind, token }: Attempt): api.Attributes {
  const attributes: api.Attributes = {};
  if (kind) {
    attributes["leasehold.lock.name"] = names[0];
    attributes["leasehold.lock.kind"] = kind;
  }
  if (names.length > 1) attributes["leasehold.lock.count"] = names.length;
  if (token !== undefined) attributes["leasehold.token"] = String(token);
  return attributes;
}

function metricsOf(provider: api.MeterProvider & { [METRICS]?: Metrics }): Metrics {
  return (provider[METRICS] ??= new Metrics(provider.getMeter(SCOPE)));
}

class Metrics {
  /** The terms of the two gauges. */
  readonly #totals = { finished: 0, granted: 0, ended: 0, holdSeconds: 0 };
  readonly #attempts: api.Counter;
  readonly #grants: api.Counter;
  readonly #failures: api.Counter;
  readonly #releases: api.Counter;
  readonly #losses: api.Counter;
  readonly #detached: api.Counter;
  readonly #waiting: api.UpDownCounter;
  readonly #held: api.UpDownCounter;
  readonly #waitTimes: api.Histogram;
  readonly #holdTimes: api.Histogram;
  readonly #releaseTimes: api.Histogram;

  constructor(meter: api.Meter) {
    const histogram = (name: string, description: string): api.Histogram =>
      meter.createHistogram(`leasehold.${name}.seconds`, {
        description,
        unit: "s",
        advice: { explicitBucketBoundaries: BUCKETS },
      });
    this.#waitTimes = histogram("acquire", "From an attempt to its grant or failure");
    this.#holdTimes = histogram("hold", "From the grant to the release, loss or detach");
    this.#releaseTimes = histogram("release", "From a release to its confirmation");

    const counter = (name: string, description: string, series?: api.Attributes[]): api.Counter =>
      startAtZero(meter.createCounter(`leasehold.${name}`, { description }), series);
    const failures = by("cause", [...EXPECTED_FAILURES, ...ERRORS]);
    const confirmations = by("answer", ["released", "unknown"]);
    this.#attempts = counter("attempts", "Attempts to acquire");
    this.#grants = counter("grants", "Attempts that were granted");
    this.#failures = counter("failures", "Attempts that were not granted", failures);
    this.#releases = counter("releases", "Holds that were released", confirmations);
    this.#losses = counter("losses", "Holds that were lost", by("cause", LOSS_CAUSES.values()));
    this.#detached = counter("detached", "Holds that were detached");

    const level = (name: string, description: string): api.UpDownCounter =>
      startAtZero(meter.createUpDownCounter(`leasehold.${name}`, { description }));
    this.#waiting = level("waiting", "Attempts in progress");
    this.#held = level("held", "Current holds");

    const totals = this.#totals;
    meter
      .createObservableGauge("leasehold.success.ratio", {
        description: "Share of finished attempts granted",
      })
      .addCallback((gauge) => {
        if (totals.finished > 0) {
          gauge.observe(totals.granted / totals.finished);
        }
      });
    meter
      .createObservableGauge("leasehold.mean.hold.seconds", {
        description: "Mean time of finished holds",
        unit: "s",
      })
      .addCallback((gauge) => gauge.observe(totals.holdSeconds / Math.max(totals.ended, 1)));
  }

  onAttempt(): void {
    this.#attempts.add(1);
    this.#waiting.add(1);
  }

  onWaitEnded({ outcome, waitTime }: Attempt): void {
    this.#totals.finished++;
    this.#waiting.add(-1);
    this.#waitTimes.record(waitTime / 1000, { outcome });

    if (outcome === "granted") {
      this.#totals.granted++;
      this.#grants.add(1);
      this.#held.add(1);
    } else {
      this.#failures.add(1, { cause: outcome });
    }
  }

  onEnded({ outcome, reason, holdTime, releaseTime }: Attempt): void {
    this.#totals.ended++;
    this.#totals.holdSeconds += holdTime / 1000;
    this.#held.add(-1);
    this.#holdTimes.record(holdTime / 1000);

    if (outcome === "lost") this.#losses.add(1, { cause: LOSS_CAUSES.get(reason) ?? "other" });
    else if (outcome === "detached") this.#detached.add(1);
    else this.#releases.add(1, { answer: releaseTime === undefined ? "unknown" : "released" });

    if (releaseTime !== undefined) this.#releaseTimes.record(releaseTime / 1000);
  }
}

/** An alert sees the first increase of a series only if that exists before. */
function startAtZero(counter: api.Counter, series: api.Attributes[] = [{}]): api.Counter {
  for (const attributes of series) counter.add(0, attributes);
  return counter;
}

function by(label: string, values: Iterable<string>): api.Attributes[] {
  return Array.from(values, (value) => ({ [label]: value }));
}
