package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.LockAttempt;
import dev.leasehold.LockListener;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;

/**
 * Reports each wait and each hold as an {@link Observation}, which Micrometer Tracing turns into
 * the spans {@code leasehold.acquire} and {@code leasehold.hold}.
 */
public final class LeaseholdObservations implements LockListener {
  /**
   * The prefix of the observations' names. They differ from the spans' names, since the timers of
   * {@link LeaseholdMetrics} already have those.
   */
  static final String PREFIX = "leasehold.span.";

  private static final Set<String> EXPECTED = Set.of("granted", "held", "timeout", "cancelled");

  /** The observation of each current hold, of all clients. */
  private static final Map<Hold, Observation> HOLDS = new ConcurrentHashMap<>();

  private record Wait(Observation observation, @Nullable Observation caller) {}

  private final ObservationRegistry registry;
  private final Map<LockAttempt, Wait> waits = new ConcurrentHashMap<>();

  /** Creates a listener for {@code Leasehold.addListener}. */
  public LeaseholdObservations(ObservationRegistry registry) {
    this.registry = registry;
  }

  @Override
  public void onWaitStarted(LockAttempt attempt) {
    Observation caller = registry.getCurrentObservation();
    Observation wait = create("acquire", caller);
    // A disabled observation must not replace the caller's as the parent of the work.
    if (!wait.isNoop()) {
      waits.put(attempt, new Wait(wait.start(), caller));
    }
  }

  @Override
  public void onWaitEnded(LockAttempt attempt) {
    Wait wait = waits.remove(attempt);
    if (wait == null) {
      return;
    }
    describe(wait.observation, attempt);
    stop(wait.observation, attempt, EXPECTED.contains(attempt.outcome()) ? "" : attempt.outcome());
    attempt
        .hold()
        .ifPresent(hold -> HOLDS.put(hold, describe(create("hold", wait.caller), attempt).start()));
  }

  @Override
  public void onHoldEnded(LockAttempt attempt) {
    Observation observation = HOLDS.remove(attempt.hold().orElseThrow());
    if (observation == null) {
      return;
    }
    if (!attempt.lossReason().isEmpty()) {
      observation.lowCardinalityKeyValue("leasehold.loss.reason", attempt.lossReason());
    }
    stop(observation, attempt, attempt.lossReason());
  }

  @Override
  public Runnable onWorkStarted(LockAttempt attempt) {
    Observation.Scope scope = open(attempt.hold().orElseThrow());
    return scope == null ? () -> {} : scope::close;
  }

  /** Returns the observation of a hold, or of the first part of a group that has one. */
  static @Nullable Observation of(@Nullable Hold hold) {
    if (hold == null || HOLDS.isEmpty()) {
      return null;
    }
    for (Hold part : hold instanceof HoldGroup group ? group.parts() : List.of(hold)) {
      Observation observation = part instanceof HoldGroup ? of(part) : HOLDS.get(part);
      if (observation != null) {
        return observation;
      }
    }
    return null;
  }

  /** Like {@link #open(Hold)}, but throws if the hold is lost while a handler blocks. */
  static Observation.@Nullable Scope enter(Hold hold) {
    Observation observation = of(hold);
    if (observation == null) {
      return null;
    }

    Observation.Scope scope = open(observation);
    try {
      hold.check();
      return scope;
    } catch (RuntimeException loss) {
      // Closes the scope, and keeps the loss as the exception even if closing fails.
      try (scope) {
        throw loss;
      }
    }
  }

  /** Makes the observation of a hold this thread's current one. */
  static Observation.@Nullable Scope open(@Nullable Hold hold) {
    return open(of(hold));
  }

  /** A handler that fails must not fail the locked method. */
  static Observation.@Nullable Scope open(@Nullable Observation observation) {
    try {
      return observation == null ? null : observation.openScope();
    } catch (RuntimeException e) {
      LogFactory.getLog(LeaseholdObservations.class).error("an observation handler failed", e);
      return null;
    }
  }

  private Observation create(String name, @Nullable Observation caller) {
    return Observation.createNotStarted(PREFIX + name, registry)
        .contextualName("leasehold." + name)
        .parentObservation(caller);
  }

  private static Observation describe(Observation observation, LockAttempt attempt) {
    List<String> names = attempt.names();
    if (!names.isEmpty()) {
      observation.highCardinalityKeyValue("leasehold.lock.name", names.get(0));
      observation.lowCardinalityKeyValue("leasehold.lock.kind", attempt.kind());
    }

    if (names.size() > 1) {
      observation.highCardinalityKeyValue("leasehold.lock.count", Integer.toString(names.size()));
    }

    attempt
        .hold()
        .map(hold -> Long.toUnsignedString(hold.token()))
        .ifPresent(token -> observation.highCardinalityKeyValue("leasehold.token", token));
    return observation;
  }

  private static void stop(Observation observation, LockAttempt attempt, String error) {
    observation.lowCardinalityKeyValue("leasehold.outcome", attempt.outcome());
    if (!error.isEmpty()) {
      observation.lowCardinalityKeyValue("error.type", error).error(new LockError(error));
    }
    observation.stop();
  }

  /** Stands in for the real exception, whose message may name the store's address. */
  private static final class LockError extends RuntimeException {
    private static final long serialVersionUID = 1;

    LockError(String type) {
      super(type, null, false, false);
    }
  }
}
