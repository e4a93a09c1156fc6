package dev.leasehold;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import org.jspecify.annotations.Nullable;

/**
 * One attempt to acquire or resume a lock, and the hold that it becomes. All its events get the
 * same object, so it can be the key of a {@link LockListener}'s state.
 */
public final class LockAttempt {
  volatile List<String> names = List.of();
  volatile String kind = "";
  volatile String outcome = "";
  volatile String lossReason = "";
  volatile @Nullable Hold hold;
  volatile Duration waitTime = Duration.ZERO;
  volatile Duration holdTime = Duration.ZERO;
  volatile @Nullable Duration releaseTime;

  LockAttempt() {}

  /**
   * Returns the name of each lock. For {@code resume}, the list is empty until the grant. For a
   * pool, it has the pool's name until the grant, and then the full name of each member.
   */
  public List<String> names() {
    return names;
  }

  /**
   * Returns {@code mutex}, {@code semaphore}, {@code read} or {@code write}. For {@code resume}, it
   * is empty until the grant.
   */
  public String kind() {
    return kind;
  }

  /**
   * Returns {@code granted} or the cause of the failure: a {@link LockListener.Failure} in lower
   * case, or {@code lost}. Once the hold has ended, returns {@code released}, {@code lost} or
   * {@code detached}.
   */
  public String outcome() {
    return outcome;
  }

  /**
   * Returns why the hold was lost, as all clients name it: a {@link LossReason} in lower case, with
   * {@code max_hold} for {@link LossReason#LEASE_ENDED}. It is empty without a loss.
   */
  public String lossReason() {
    return lossReason;
  }

  /** Returns the hold, from the grant on. A listener must not release it. */
  public Optional<Hold> hold() {
    return Optional.ofNullable(hold);
  }

  /** Returns the time from the start of the attempt to its grant or failure. */
  public Duration waitTime() {
    return waitTime;
  }

  /** Returns the time from the grant to the release, the loss or the detach. */
  public Duration holdTime() {
    return holdTime;
  }

  /** Returns how long the release took, if the store has confirmed it. */
  public Optional<Duration> releaseTime() {
    return Optional.ofNullable(releaseTime);
  }
}
