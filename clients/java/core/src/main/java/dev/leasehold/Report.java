package dev.leasehold;

import dev.leasehold.LockListener.Failure;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * Reports one attempt to the listeners that a client had when it began.
 *
 * <p>{@link LockListener} has two sets of methods, so most events call two: a simple one that gets
 * the lock's name, and a detailed one that gets the {@link LockAttempt}.
 */
final class Report {
  /** The work inside a call such as {@code withLock}. Closing it reports the end of that work. */
  interface Scope extends AutoCloseable {
    @Override
    void close();
  }

  /** The client's live list. A listener that is removed from it gets no further events. */
  private final List<LockListener> registered;

  private final List<LockListener> listeners;
  private final LockAttempt attempt = new LockAttempt();
  private final AtomicBoolean isWaiting = new AtomicBoolean(true);
  private final long began = Clock.now();
  private volatile long granted;

  /** When the release or the detach was sent, or {@code NEVER} before that. */
  private volatile long endSent = Clock.NEVER;

  private volatile boolean isDetached;

  private Report(List<LockListener> registered) {
    this.registered = registered;
    this.listeners = List.copyOf(registered);
  }

  /** Reports the start of an acquire. */
  static Report ofAcquire(List<LockListener> listeners, List<String> names, String kind) {
    Report report = new Report(listeners);
    report.describe(names, kind);
    report.emit(listener -> listener.onWaitStarted(report.attempt));
    return report;
  }

  /** Reports the start of a {@code resume}, which learns its locks from the grant. */
  static Report ofResume(List<LockListener> listeners) {
    Report report = new Report(listeners);
    report.emit(listener -> listener.onWaitStarted(report.attempt));
    return report;
  }

  void describe(List<String> names, String kind) {
    attempt.names = names;
    attempt.kind = kind;
    emit(listener -> listener.onAttempt(name()));
  }

  void grant(Hold hold) {
    if (hold.member().isPresent()) {
      attempt.names = List.of(hold.name());
    } else if (!hold.members().isEmpty()) {
      String pool = name();
      attempt.names = hold.members().stream().map(member -> pool + ":" + member).toList();
    }
    attempt.hold = hold;
    if (endWait("granted")) {
      emit(listener -> listener.onAcquired(name(), attempt.waitTime));
    }
  }

  void fail(Failure failure) {
    fail(failure, word(failure));
  }

  void fail(Throwable error) {
    Failure failure = failureOf(error);
    fail(failure, error instanceof LockLostException ? "lost" : word(failure));
  }

  private void fail(Failure failure, String cause) {
    // A failed resume never learns its names, so only the detailed method can report it.
    if (endWait(cause) && !attempt.names.isEmpty()) {
      emit(listener -> listener.onFailed(name(), failure, attempt.waitTime));
    }
  }

  private static Failure failureOf(Throwable error) {
    if (error instanceof UnavailableException) {
      return Failure.UNAVAILABLE;
    }
    if (error instanceof InvalidRequestException) {
      return Failure.CONFIG;
    }
    if (error instanceof PermissionDeniedException) {
      return Failure.PERMISSION;
    }
    if (error instanceof UnsupportedRequestException) {
      return Failure.UNSUPPORTED;
    }

    // IllegalStateException means a closed client or a cancelled future.
    boolean isCancelled =
        error instanceof IllegalStateException || error instanceof InterruptedException;
    return isCancelled ? Failure.CANCELLED : Failure.OTHER;
  }

  private boolean endWait(String outcome) {
    if (!isWaiting.getAndSet(false)) {
      return false;
    }
    granted = Clock.now();
    attempt.waitTime = Duration.ofNanos(granted - began);
    attempt.outcome = outcome;
    emit(listener -> listener.onWaitEnded(attempt));
    return true;
  }

  /** Reports the start of a scoped call's work. Returns null without a report. */
  static @Nullable Scope enter(@Nullable Report report) {
    if (report == null) {
      return null;
    }
    Deque<Runnable> exits = new ArrayDeque<>();
    report.emit(listener -> exits.push(listener.onWorkStarted(report.attempt)));
    return () -> exits.forEach(Threads::guarded);
  }

  /** Notes that the release or the detach is being sent. It calls no listener. */
  void onEndSent() {
    endSent = Clock.now();
  }

  /** Notes the response to the release or the detach. It calls no listener. */
  void onEndResponse(Message response) {
    isDetached = response.has("ticket");

    // Without validity, the lock was already lost. With a warning, the store has not confirmed.
    boolean isConfirmed = response.validity() > 0 && !response.has("warnings");
    if (isConfirmed) {
      attempt.releaseTime = Clock.since(endSent);
    }
  }

  void released() {
    endHold(isDetached ? "detached" : "released");
    emit(listener -> listener.onReleased(name(), attempt.holdTime));
  }

  void lost(LockLostException loss) {
    attempt.lossReason = loss.reason() == LossReason.LEASE_ENDED ? "max_hold" : word(loss.reason());
    endHold("lost");
    emit(listener -> listener.onLost(name(), loss.reason(), attempt.holdTime));
  }

  private void endHold(String outcome) {
    attempt.holdTime = Duration.ofNanos(Math.min(endSent, Clock.now()) - granted);
    attempt.outcome = outcome;
    emit(listener -> listener.onHoldEnded(attempt));
  }

  private String name() {
    return attempt.names.get(0);
  }

  static String word(Enum<?> value) {
    return value.name().toLowerCase(Locale.ROOT);
  }

  private void emit(Consumer<LockListener> event) {
    for (LockListener listener : listeners) {
      if (registered.contains(listener)) {
        Threads.guarded(() -> event.accept(listener));
      }
    }
  }
}
