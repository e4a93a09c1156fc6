package dev.leasehold;

import java.util.Objects;
import java.util.Optional;
import org.jspecify.annotations.Nullable;

/**
 * The wait, the thread, the report and the callbacks that are attached to an {@link AgentHold}.
 * Other threads already supervise the hold by then, so each field is volatile.
 */
final class HoldContext {
  private volatile @Nullable Thread thread;
  private volatile boolean isThreadBound;
  private volatile @Nullable Report report;
  private volatile @Nullable Runnable onReleased;
  private volatile @Nullable Runnable beforeDetach;
  private volatile boolean finishesJob;
  private volatile @Nullable Ownership ownership;
  private volatile LongWaits.@Nullable Wait unreportedWait;
  private volatile @Nullable HoldSections sections;

  /** Names the thread that acquired the hold, and whether only that thread can release it. */
  void setThread(Thread acquirer, boolean isBound) {
    thread = acquirer;
    isThreadBound = isBound;
  }

  void clearThread() {
    thread = null;
  }

  @Nullable Thread thread() {
    return thread;
  }

  boolean isThreadBound() {
    return isThreadBound;
  }

  void unbindThread() {
    isThreadBound = false;
  }

  void setOwnership(Ownership current) {
    ownership = current;
  }

  /** Notes that the hold ends only when the thread that acquired it goes on. */
  void makeOwnershipCertain() {
    ownership = Objects.requireNonNull(ownership).certain();
  }

  @Nullable Ownership ownership() {
    return ownership;
  }

  /** Sets the wait for this hold, which the agent must be told of if it becomes long. */
  void setUnreportedWait(LongWaits.@Nullable Wait wait) {
    unreportedWait = wait;
  }

  LongWaits.@Nullable Wait unreportedWait() {
    return unreportedWait;
  }

  void setSections(HoldSections current) {
    sections = current;
  }

  /** Returns nothing unless the application has taken the hold through a client with a hook. */
  Optional<HoldSections> sections() {
    return Optional.ofNullable(sections);
  }

  void setReport(Report target) {
    report = target;
  }

  boolean hasReport() {
    return report != null;
  }

  /** Reports the start of a scoped call's work. */
  Report.@Nullable Scope enterScope() {
    return Report.enter(report);
  }

  void reportEndSent() {
    Report known = report;
    if (known != null) {
      known.onEndSent();
    }
  }

  void reportEndResponse(Message response) {
    Report known = report;
    if (known != null) {
      known.onEndResponse(response);
    }
  }

  void reportReleased() {
    Report known = report;
    if (known != null) {
      known.released();
    }
  }

  /** Adds a callback that runs after a release or a detach, but not after a loss. */
  void onReleased(Runnable callback) {
    Runnable earlier = onReleased;
    onReleased =
        earlier == null
            ? callback
            : () -> {
              earlier.run();
              callback.run();
            };
  }

  void runOnReleased() {
    Runnable callback = onReleased;
    if (callback != null) {
      callback.run();
    }
  }

  /**
   * Sets whether the release says that the job is done. A hold that was resumed with {@code
   * keepOnFailure} otherwise leaves its lock in the store, for another resume.
   */
  void setFinishesJob(boolean finishes) {
    finishesJob = finishes;
  }

  boolean finishesJob() {
    return finishesJob;
  }

  /** Sets the last step before the hold is detached, which may throw to keep it. */
  void beforeDetach(Runnable step) {
    beforeDetach = step;
  }

  void runBeforeDetach() {
    Runnable callback = beforeDetach;
    if (callback != null) {
      callback.run();
    }
  }
}
