package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import io.micrometer.observation.Observation;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import reactor.core.publisher.Mono;
import reactor.core.publisher.Sinks;
import reactor.util.context.Context;
import reactor.util.context.ContextView;

/**
 * The locks of one subscription to a reactive {@link Locked} method.
 *
 * <p>They are released when the last user has left: the subscriber, code that is running, a nested
 * method that re-enters them, or a transaction.
 */
@SuppressWarnings("FutureReturnValueIgnored") // each dependent stage reports through a sink
final class ReactiveSection {
  /** Where Micrometer keeps the current observation in a Reactor context. */
  private static final String OBSERVATION = "micrometer.observation";

  private final List<String> names;
  private final ContextView context;
  private final AtomicInteger users = new AtomicInteger(1);
  private final AtomicBoolean hasLeft = new AtomicBoolean();
  private final CompletableFuture<Boolean> unused = new CompletableFuture<>();
  private final Sinks.One<Boolean> lost = Sinks.one();

  /** The sections whose locks this one re-enters. */
  private final List<ReactiveSection> borrowed = new ArrayList<>();

  private volatile CompletableFuture<?> released = CompletableFuture.completedFuture(true);
  private volatile Consumer<Runnable> afterWork = Runnable::run;
  private volatile @Nullable CompletableFuture<Boolean> transaction;

  /** Null until the grant. */
  private volatile @Nullable Hold hold;

  /** The part of the hold that no outer section has. */
  private volatile @Nullable Hold own;

  ReactiveSection(List<String> names, ContextView context) {
    this.names = names;
    this.context = context;
    Stream.concat(of(context).stream(), ReactiveTransactions.sections(context).stream())
        .distinct()
        .filter(outer -> HoldGroup.missing(names, outer.holds()).size() < names.size())
        .filter(ReactiveSection::retain)
        .forEach(borrowed::add);
  }

  /** Returns the sections around a subscriber that have not ended, outermost first. */
  static List<ReactiveSection> of(ContextView context) {
    List<ReactiveSection> all =
        context.<List<ReactiveSection>>getOrEmpty(ReactiveSection.class).orElse(List.of());
    return all.stream().filter(section -> section.users.get() > 0).toList();
  }

  Context addTo(Context inner) {
    Observation observation = LeaseholdObservations.of(own);
    return (observation == null ? inner : inner.put(OBSERVATION, observation))
        .put(ReactiveSection.class, Stream.concat(of(inner).stream(), Stream.of(this)).toList());
  }

  /** Makes the observation of the hold this thread's current one, if there is one. */
  Observation.@Nullable Scope openObservation() {
    return LeaseholdObservations.open(own);
  }

  /** Starts to wait for the locks that no outer section has. */
  Mono<Boolean> acquire(Leasehold locks, LockOptions options) {
    List<Hold> outer = borrowed.stream().flatMap(section -> section.holds().stream()).toList();
    List<String> missing = HoldGroup.missing(names, outer);
    transaction = ReactiveTransactions.join(context, this).orElse(null);
    if (missing.isEmpty()) {
      hold = HoldGroup.of(names, outer);
      return Mono.just(true);
    }
    Sinks.One<Boolean> granted = Sinks.one();
    Observation caller = context.getOrDefault(OBSERVATION, null);
    try (Observation.Scope scope = LeaseholdObservations.open(caller)) {
      released =
          locks.withLocksAsync(
              missing,
              options,
              grant -> {
                own = grant;
                hold =
                    HoldGroup.of(names, Stream.concat(Stream.of(grant), outer.stream()).toList());
                grant.onLost(loss -> lost.tryEmitValue(true));
                granted.tryEmitValue(true);
                return unused;
              });
    }
    released.whenComplete(
        (value, error) -> {
          if (error != null && !hasLeft.get()) {
            granted.tryEmitError(error);
          }
        });
    return granted.asMono();
  }

  /** Emits when one of the locks is lost. */
  Mono<Boolean> loss() {
    Mono<Boolean> first = lost.asMono();
    for (ReactiveSection outer : borrowed) {
      first = first.or(outer.loss());
    }
    return first;
  }

  /** Precedes the work, whose locks the caller's transaction then keeps until it completes. */
  void begin() {
    check();
    CompletableFuture<Boolean> outer = transaction;
    if (outer != null && retain()) {
      outer.thenRun(this::release);
    }
  }

  /** Lets work that outlives its cancellation delay the release. */
  void releaseThrough(Consumer<Runnable> whenWorkEnds) {
    afterWork = whenWorkEnds;
  }

  /** Returns the holds for {@link CurrentLock}. */
  List<Hold> currentHolds() {
    return Stream.concat(of(context).stream(), Stream.of(this))
        .flatMap(section -> section.holds().stream())
        .toList();
  }

  private List<Hold> holds() {
    Hold granted = hold;
    return granted == null ? List.of() : List.of(granted);
  }

  void check() {
    holds().forEach(Hold::check);
  }

  /** Adds a user, unless the last one has left. */
  boolean retain() {
    return users.getAndUpdate(count -> count == 0 ? 0 : count + 1) > 0;
  }

  void release() {
    if (users.decrementAndGet() == 0) {
      afterWork.accept(
          () -> {
            unused.complete(true);
            borrowed.forEach(ReactiveSection::release);
          });
    }
  }

  /** The subscriber is gone, so a wait leaves the queue. */
  void leave() {
    releaseSubscriber();
    released.cancel(false);
  }

  private void releaseSubscriber() {
    if (!hasLeft.getAndSet(true)) {
      release();
    }
  }

  /** Releases the locks after the work, and fails if one was lost. */
  Mono<Object> complete() {
    return end().flatMap(loss -> loss.map(Mono::error).orElse(Mono.empty()));
  }

  /** Releases the locks after a failure, which a loss does not mask. */
  Mono<Object> fail(Throwable failure) {
    return end()
        .flatMap(
            loss -> {
              loss.filter(it -> !(failure instanceof LockLostException))
                  .ifPresent(failure::addSuppressed);
              return Mono.error(failure);
            });
  }

  private Mono<Optional<Throwable>> end() {
    Optional<Throwable> known = knownLoss();
    CompletableFuture<Boolean> outer = transaction;
    // The caller's transaction completes only after this method has.
    boolean awaitsRelease = hold != null && (outer == null || outer.isDone());
    releaseSubscriber();
    return awaitsRelease
        ? Mono.fromFuture(released.handle((value, error) -> known.or(() -> lossIn(error))))
        : Mono.just(known);
  }

  private static Optional<Throwable> lossIn(@Nullable Throwable error) {
    return Optional.ofNullable(error).filter(LockLostException.class::isInstance);
  }

  private Optional<Throwable> knownLoss() {
    try {
      check();
      return Optional.empty();
    } catch (LockLostException loss) {
      return Optional.of(loss);
    }
  }
}
