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

/** Listeners share the counts of a provider, which would keep only one value of each series. */
const metricsByProvider = new WeakMap<api.MeterProvider, Metrics>();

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

function metricsOf(provider: api.MeterProvider): Metrics {
  let known = metricsByProvider.get(provider);
  if (!known) metricsByProvider.set(provider, (known = new Metrics(provider.getMeter(SCOPE))));
  return known;
}

/** The counters are observable: each series exists from the start, and an event costs little. */
class Metrics {
  #attempts = 0;
  #finished = 0;
  #grants = 0;
  #ended = 0;
  #detached = 0;
  #holdSeconds = 0;
  readonly #failures = zeros([...EXPECTED_FAILURES, ...ERRORS]);
  readonly #releases = zeros(["released", "unknown"]);
  readonly #losses = zeros([...LOSS_CAUSES.values()]);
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

    const observe =
      (kind: "Counter" | "UpDownCounter" | "Gauge") =>
      (name: string, description: string, callback: api.ObservableCallback): void => {
        const options = { description, unit: name.endsWith(".seconds") ? "s" : "" };
        meter[`createObservable${kind}`](`leasehold.${name}`, options).addCallback(callback);
      };
    const [count, level, gauge] = [observe("Counter"), observe("UpDownCounter"), observe("Gauge")];
    count("attempts", "Attempts to acquire", (it) => it.observe(this.#attempts));
    count("grants", "Attempts that were granted", (it) => it.observe(this.#grants));
    count("failures", "Attempts that were not granted", by("cause", this.#failures));
    count("releases", "Holds that were released", by("answer", this.#releases));
    count("losses", "Holds that were lost", by("cause", this.#losses));
    count("detached", "Holds that were detached", (it) => it.observe(this.#detached));
    level("waiting", "Attempts in progress", (it) => it.observe(this.#attempts - this.#finished));
    level("held", "Current holds", (it) => it.observe(this.#grants - this.#ended));
    gauge("success.ratio", "Share of finished attempts granted", (it) =>
      it.observe(this.#finished ? this.#grants / this.#finished : 1),
    );
    gauge("mean.hold.seconds", "Mean time of finished holds", (it) =>
      it.observe(this.#holdSeconds / Math.max(this.#ended, 1)),
    );
  }

  onAttempt(): void {
    this.#attempts++;
  }

  onWaitEnded({ outcome, waitTime }: Attempt): void {
    this.#finished++;
    if (outcome === "granted") this.#grants++;
    else increment(this.#failures, outcome);
    this.#waitTimes.record(waitTime / 1000, { outcome });
  }

  onEnded({ outcome, reason, holdTime, releaseTime }: Attempt): void {
    this.#ended++;
    this.#holdSeconds += holdTime / 1000;
    if (outcome === "lost") increment(this.#losses, LOSS_CAUSES.get(reason) ?? "other");
    else if (outcome === "detached") this.#detached++;
    else increment(this.#releases, releaseTime === undefined ? "unknown" : "released");
    this.#holdTimes.record(holdTime / 1000);
    if (releaseTime !== undefined) this.#releaseTimes.record(releaseTime / 1000);
  }
}

function zeros(keys: string[]): Map<string, number> {
  return new Map(keys.map((key) => [key, 0]));
}

function increment(counts: Map<string, number>, key: string): void {
  counts.set(key, (counts.get(key) ?? 0) + 1);
}

function by(label: string, counts: Map<string, number>): api.ObservableCallback {
  return (result) => counts.forEach((count, key) => result.observe(count, { [label]: key }));
}
