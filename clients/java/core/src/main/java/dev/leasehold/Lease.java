package dev.leasehold;

/**
 * The state machine of one hold. It does no I/O and reads no clock.
 *
 * <pre>
 * WAITING ── grant ──▶ HELD ── release ──▶ RELEASED
 *                       │                     │
 *                      lose             loseAtRelease
 *                       ▼                     ▼
 *                      LOST ── release ──▶ LOST_AND_RELEASED
 * </pre>
 *
 * <p>A waiting hold can be released or lost too. A detach counts as a release.
 *
 * <p>Times are nanoseconds of {@link Clock}. The <em>deadline</em> is the instant until which the
 * agent has confirmed the lock, and checks move it. The cited rules are those of
 * suites/conformance/rules.md.
 *
 * <p>Any thread may call {@link #isWaiting}, {@link #isHeld}, {@link #deadline} and {@link
 * #maxHoldEnd}, which read one volatile field each. All other methods need the lock of the {@link
 * AgentHold}.
 */
final class Lease {
  /** An expiry this close to the maximum hold is attributed to it, and gets no grace period. */
  static final long MAX_HOLD_TOLERANCE = 250 * Clock.MILLISECOND;

  /** How long the one check after a pause may take (rule 4). */
  private static final long GRACE_TIMEOUT = 200 * Clock.MILLISECOND;

  /** Limits the rate of checks as a deadline that does not move comes closer. */
  private static final long MIN_CHECK_INTERVAL = 10 * Clock.MILLISECOND;

  private static final long CHECK_RETRY_DELAY = Clock.SECOND;

  private enum State {
    WAITING,
    HELD,
    /** The work has ended. The agent's response may still show an earlier loss. */
    RELEASED,
    /** The work may still be running. */
    LOST,
    LOST_AND_RELEASED
  }

  private volatile State state = State.WAITING;
  private volatile long deadline;
  private volatile long maxHoldEnd = Clock.NEVER;

  /** False until the grant is known to be fresh. A stale one must not expire during its check. */
  private boolean isSupervised;

  private long nextCheck;
  private int checksInFlight;

  /** Whether the last check has timed out shortly before the deadline. */
  private boolean isUnansweredAtDeadline;

  /**
   * Counts the changes of the maximum hold, so that the response to an earlier check can be
   * ignored.
   */
  private int generation;

  /** When the check after a pause times out, or {@code NEVER} outside of such a grace period. */
  private long graceEnd = Clock.NEVER;

  boolean isWaiting() {
    return state == State.WAITING;
  }

  /** Returns whether the hold was granted and has not ended. Its deadline may have passed. */
  boolean isHeld() {
    return state == State.HELD;
  }

  boolean isReleased() {
    return state == State.RELEASED || state == State.LOST_AND_RELEASED;
  }

  boolean isLost() {
    return state == State.LOST || state == State.LOST_AND_RELEASED;
  }

  long deadline() {
    return deadline;
  }

  long maxHoldEnd() {
    return maxHoldEnd;
  }

  /** Applies the grant to a waiting hold. {@code maxHold} may be {@link Clock#NEVER}. */
  void grant(long sent, long validity, long maxHold, long now) {
    maxHoldEnd = Clock.after(now, maxHold);
    confirm(sent, validity, now);

    // Last, so that a thread that sees this state also sees the rest of the grant.
    state = State.HELD;
  }

  /** Applies a response. Its validity counts from when the request was sent (rule 1). */
  void confirm(long sent, long validity, long now) {
    // A request that was delayed promises less than an earlier one, which still holds.
    deadline = Math.max(deadline, sent + validity);
    nextCheck = now + Math.max((deadline - now) / 3, MIN_CHECK_INTERVAL);
    isUnansweredAtDeadline = false;
  }

  /**
   * Replaces the maximum hold. A shorter one cuts the deadline at once, since the agent may end the
   * hold before its response arrives.
   */
  void setMaxHold(long maxHold, long now) {
    generation++;
    maxHoldEnd = Clock.after(now, maxHold);
    deadline = Math.min(deadline, maxHoldEnd);
  }

  void release() {
    state = isLost() ? State.LOST_AND_RELEASED : State.RELEASED;
  }

  /** Returns whether the hold is now lost. After a release, only the agent's response decides. */
  boolean lose() {
    if (!isReleased()) {
      state = State.LOST;
    }
    return isLost();
  }

  /** Applies a response to the release which shows that the lock was lost before. */
  void loseAtRelease() {
    state = State.LOST_AND_RELEASED;
  }

  void startSupervision() {
    isSupervised = true;
  }

  boolean needsSupervision() {
    return state == State.HELD && isSupervised;
  }

  /**
   * Returns whether to send a check. That is true early by an eighth of the time from the planned
   * check to the deadline, so that one sweep of the watchdog serves many holds.
   */
  boolean isCheckDue(long now) {
    return checksInFlight == 0 && now >= nextCheck - (deadline - nextCheck) / 8;
  }

  long nextCheckOrDeadline() {
    return Math.min(nextCheck, deadline);
  }

  /** Returns when to supervise again a hold whose deadline has not passed. */
  long nextSweep() {
    return checksInFlight == 0 ? nextCheckOrDeadline() : deadline;
  }

  /** Counts a check as sent, and returns the generation to pass to {@link #finishCheck}. */
  int startCheck() {
    checksInFlight++;
    return generation;
  }

  /**
   * Returns whether the response to a check applies. No response revives a hold (rule 5), and one
   * of an earlier generation may promise more than the current maximum hold allows.
   */
  boolean finishCheck(int checkGeneration) {
    checksInFlight--;
    return state == State.HELD && checkGeneration == generation;
  }

  /** Applies the failure of a check: a timeout, or an error that the agent has sent. */
  void retryCheckLater(long now, boolean hasTimedOut) {
    nextCheck = now + CHECK_RETRY_DELAY;
    isUnansweredAtDeadline = hasTimedOut && nextCheck >= deadline;

    // No grace period will follow, so an agent that wakes just in time needs a check to answer.
    if (isUnansweredAtDeadline) {
      nextCheck = now + Math.max((deadline - now) / 2, MIN_CHECK_INTERVAL);
    }
  }

  /** Returns whether a hold past its deadline may still be confirmed in a grace period. */
  boolean mayRecover(long now) {
    if (Math.max(now, deadline + MAX_HOLD_TOLERANCE) >= maxHoldEnd) {
      return false;
    }

    // If no check was sent in time, this process was paused, and the agent has probably renewed.
    // A silent agent renews nothing, so its loss must be signalled at once (rule 4).
    return isInGrace() ? now < graceEnd : checksInFlight == 0 && !isUnansweredAtDeadline;
  }

  /** Returns whether an expiry is due to the maximum hold, and not to a missing renewal. */
  boolean hasReachedMaxHold(long now) {
    return Math.max(deadline, now) >= maxHoldEnd - MAX_HOLD_TOLERANCE;
  }

  void startGrace(long now) {
    graceEnd = now + GRACE_TIMEOUT;
  }

  void endGrace() {
    graceEnd = Clock.NEVER;
  }

  boolean isInGrace() {
    return graceEnd != Clock.NEVER;
  }

  long graceEnd() {
    return graceEnd;
  }
}
