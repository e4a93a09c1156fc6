package dev.leasehold;

import java.time.Duration;

/**
 * Observes all holds of a client, as for metrics and traces.
 *
 * <p>Each attempt ends in one of {@link #onAcquired} and {@link #onFailed}, and each hold in one of
 * {@link #onReleased} and {@link #onLost}. Re-entering a lock causes no event. The methods run on
 * the caller's thread or a background thread, and should return quickly. Their exceptions are
 * logged.
 *
 * <p>An attempt on a {@link LockPool} has the pool's name. From its grant on, the events have the
 * member's full name; of several members, the first.
 *
 * <p>The methods that take a {@link LockAttempt} report the same events in more detail, and also
 * report a {@code resume} that fails.
 */
public interface LockListener {
  /** Why an attempt ended without a hold. */
  enum Failure {
    /** Other clients held the lock, and the caller did not wait. */
    HELD,
    /** Other clients held the lock until the timeout. */
    TIMEOUT,
    /** The caller was interrupted, or cancelled its future, or the client was closed. */
    CANCELLED,
    /** See {@link UnavailableException}. */
    UNAVAILABLE,
    /** See {@link InvalidRequestException}. */
    CONFIG,
    /** See {@link PermissionDeniedException}. */
    PERMISSION,
    /** See {@link UnsupportedRequestException}. */
    UNSUPPORTED,
    /** Any other error. */
    OTHER
  }

  /** An attempt to acquire a lock begins. */
  default void onAttempt(String name) {}

  /** An attempt has succeeded. */
  default void onAcquired(String name, Duration waited) {}

  /** An attempt has ended without a hold. */
  default void onFailed(String name, Failure failure, Duration waited) {}

  /** A hold was released or detached in time. */
  default void onReleased(String name, Duration held) {}

  /** A hold was lost. */
  default void onLost(String name, LossReason reason, Duration held) {}

  /** An attempt begins, on the caller's thread unless it repeats an asynchronous one. */
  default void onWaitStarted(LockAttempt attempt) {}

  /** An attempt has succeeded or failed. */
  default void onWaitEnded(LockAttempt attempt) {}

  /** A hold was released, lost or detached. */
  default void onHoldEnded(LockAttempt attempt) {}

  /**
   * This thread is about to call the function of {@code withLock} or {@code withLockAsync}.
   *
   * @return what to run on this thread when the function returns or throws
   */
  default Runnable onWorkStarted(LockAttempt attempt) {
    return () -> {};
  }
}
