package dev.leasehold.spring;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import dev.leasehold.Leasehold;
import dev.leasehold.LockAttempt;
import dev.leasehold.LockListener;
import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.TimeGauge;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.composite.CompositeMeterRegistry;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.LongAdder;
import java.util.stream.DoubleStream;
import org.jspecify.annotations.Nullable;

/**
 * Micrometer meters for all locks of a client. In Prometheus they have the names, labels and
 * buckets of the Rust library's metrics. No tag contains the name of a lock.
 */
public final class LeaseholdMetrics implements MeterBinder {
  private static final Duration[] BUCKETS =
      DoubleStream.of(
              0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 15,
              60, 300, 900, 3600)
          .mapToObj(seconds -> Duration.ofNanos(Math.round(seconds * 1e9)))
          .toArray(Duration[]::new);

  /** The first instance that was bound to each registry. Its gauges keep it alive. */
  private static final Map<MeterRegistry, WeakReference<LeaseholdMetrics>> FIRST =
      new WeakHashMap<>();

  private final WeakReference<Leasehold> client;
  private final Set<Leasehold> observed = Collections.newSetFromMap(new WeakHashMap<>());

  /**
   * The application's registries. Micrometer logs a warning when a registry joins a composite that
   * has meters, so this one has none of its own.
   */
  private final CompositeMeterRegistry registries = new CompositeMeterRegistry();

  /**
   * The meters are registered here, since the application's registry is known only in {@code
   * bindTo}.
   */
  private final CompositeMeterRegistry meters = new CompositeMeterRegistry().add(registries);

  private final Map<String, Timer> waits = new ConcurrentHashMap<>();
  private final Timer holds =
      timer("leasehold.hold", "From the grant to the release, loss or detach");
  private final Timer releaseTimes =
      timer("leasehold.release", "From a release to its confirmation");
  private final Counter attempts = counter("leasehold.attempts", "Attempts to acquire");
  private final Counter grants = counter("leasehold.grants", "Attempts that were granted");
  private final Counter confirmedReleases = releaseCounter("released");
  private final Counter unconfirmedReleases = releaseCounter("unknown");
  private final Counter detached = counter("leasehold.detached", "Holds that were detached");

  // These feed the gauges. A counter cannot, since some registries reset it at each export.
  private final LongAdder grantedAttempts = new LongAdder();
  private final LongAdder failedAttempts = new LongAdder();
  private final LongAdder waiting = new LongAdder();
  private final LongAdder held = new LongAdder();
  private final LongAdder endedHolds = new LongAdder();
  private final LongAdder heldMicros = new LongAdder();

  private final AtomicBoolean hasSuccessRatio = new AtomicBoolean();

  /** Starts to observe a client. */
  public LeaseholdMetrics(Leasehold locks) {
    // A series that exists from the start lets an alert see its first increase.
    for (LockListener.Failure failure : LockListener.Failure.values()) {
      failureCounter(failure.name().toLowerCase(Locale.ROOT));
    }

    failureCounter("lost");
    List.of("max_hold", "expired", "revoked", "store", "other").forEach(this::lossCounter);
    Gauge.builder("leasehold.waiting", waiting::sum)
        .description("Attempts that wait at present")
        .register(meters);
    Gauge.builder("leasehold.held", held::sum).description("Holds at present").register(meters);
    TimeGauge.builder("leasehold.mean.hold", this::meanHoldNanos, NANOSECONDS)
        .description("Mean time of all holds that ended")
        .register(meters);

    client = new WeakReference<>(locks);
    observe(locks);
  }

  private synchronized void observe(@Nullable Leasehold locks) {
    if (locks != null && observed.add(locks)) {
      locks.addListener(new Recorder());
    }
  }

  /**
   * Publishes the meters. A registry keeps only the first meter of each name, so if another
   * instance is bound to it already, that instance observes this one's client too.
   */
  @Override
  public void bindTo(MeterRegistry registry) {
    synchronized (FIRST) {
      WeakReference<LeaseholdMetrics> known = FIRST.get(registry);
      LeaseholdMetrics first = known == null ? null : known.get();

      if (first != null && registry.find("leasehold.attempts").meter() != null) {
        first.observe(client.get());
      } else {
        FIRST.put(registry, new WeakReference<>(this));
        registries.add(registry);
      }
    }
  }

  /** Called after a result, since any initial value would distort the average of a fleet. */
  private void registerSuccessRatio() {
    if (hasSuccessRatio.compareAndSet(false, true)) {
      Gauge.builder("leasehold.success.ratio", this::successRatio)
          .description("The share of finished attempts that were granted")
          .register(meters);
    }
  }

  private double successRatio() {
    double granted = grantedAttempts.doubleValue();
    return granted / (granted + failedAttempts.doubleValue());
  }

  private double meanHoldNanos() {
    return heldMicros.doubleValue() * 1000 / Math.max(1, endedHolds.doubleValue());
  }

  private Counter releaseCounter(String response) {
    return counter("leasehold.releases", "Holds that were released", "answer", response);
  }

  private Counter failureCounter(String cause) {
    return counter("leasehold.failures", "Attempts that were not granted", "cause", cause);
  }

  private Counter lossCounter(String reason) {
    String cause =
        switch (reason) {
          case "max_hold" -> "ended";
          case "expired", "stopped", "silence" -> "expired";
          case "revoked", "store" -> reason;
          default -> "other";
        };
    return counter("leasehold.losses", "Holds that ended without a release", "cause", cause);
  }

  private Counter counter(String name, String description, String... tags) {
    return Counter.builder(name).description(description).tags(tags).register(meters);
  }

  private Timer timer(String name, String description, String... tags) {
    return Timer.builder(name)
        .description(description)
        .tags(tags)
        .serviceLevelObjectives(BUCKETS)
        .register(meters);
  }

  private final class Recorder implements LockListener {
    @Override
    public void onWaitStarted(LockAttempt attempt) {
      attempts.increment();
      waiting.increment();
    }

    @Override
    public void onWaitEnded(LockAttempt attempt) {
      if (attempt.hold().isPresent()) {
        grants.increment();
        grantedAttempts.increment();
        held.increment();
      } else {
        failedAttempts.increment();
        failureCounter(attempt.outcome()).increment();
      }
      registerSuccessRatio();

      String description = "From an attempt to its grant or failure";
      waits
          .computeIfAbsent(
              attempt.outcome(), key -> timer("leasehold.acquire", description, "outcome", key))
          .record(attempt.waitTime());
      waiting.decrement();
    }

    @Override
    public void onHoldEnded(LockAttempt attempt) {
      Counter ending =
          switch (attempt.outcome()) {
            case "lost" -> lossCounter(attempt.lossReason());
            case "detached" -> detached;
            default -> attempt.releaseTime().isPresent() ? confirmedReleases : unconfirmedReleases;
          };
      ending.increment();
      attempt.releaseTime().ifPresent(releaseTimes::record);
      holds.record(attempt.holdTime());
      heldMicros.add(attempt.holdTime().toNanos() / 1000);
      endedHolds.increment();
      held.decrement();
    }
  }
}
