package dev.leasehold;

import dev.leasehold.ThreadHolds.Owner;
import dev.leasehold.internal.TransactionHook;
import dev.leasehold.internal.TransactionHook.Section;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * Tells the {@link TransactionHook} when the application's work under one hold begins and ends, and
 * postpones the release for the transactions in which that work has written. Released before the
 * commit, the lock would let the next holder read old data.
 *
 * <p>A kept hold serves the later acquires of its thread, so one hold can have several sections.
 */
final class HoldSections implements TransactionHook.Keeper {
  final AgentHold hold;

  private final TransactionHolds holds;
  private final Owner owner;
  private final boolean isMutex;

  // Only the owner's thread uses these two.
  private @Nullable Section section;
  private int levels;

  /** How many open transactions keep the hold. Guarded by this object. */
  private int transactions;

  private volatile boolean isDetached;

  private interface Step extends AutoCloseable {
    @Override
    void close();
  }

  private HoldSections(TransactionHolds holds, AgentHold hold, boolean isMutex) {
    this.holds = holds;
    this.hold = hold;
    this.owner = new Owner(hold.name(), false, Thread.currentThread());
    this.isMutex = isMutex;
  }

  /** Notes that this thread has acquired or re-entered an exclusive hold. */
  static void enter(TransactionHolds holds, AgentHold hold, boolean isMutex, boolean isNew) {
    TransactionHook hook = holds.hookIfByHand();
    if (hook == null) {
      return;
    }

    HoldSections sections = hold.context().sections().orElse(null);
    if (sections == null) {
      sections = new HoldSections(holds, hold, isMutex);
      hold.context().setSections(sections);
    }

    if (sections.levels == 0) {
      sections.section = hook.begin(hold, isNew);
    }
    sections.levels++;
  }

  /** Notes an unlock that leaves an outer level. */
  void leaveLevel() {
    if (holds.hookIfByHand() != null && levels > 0 && --levels == 0) {
      endSection();
    }
  }

  private void endSection() {
    // The work on another thread is not part of the owner's transaction.
    if (!isOwner()) {
      return;
    }

    Section ending = section;
    section = null;
    levels = 0;
    if (ending != null) {
      ending.end(this);
    }
  }

  private boolean isOwner() {
    return owner.thread().equals(Thread.currentThread());
  }

  void onFence() {
    if (isOwner() && section != null) {
      section.onFence();
    }
  }

  void beforeDetach() {
    endSection();
    isDetached = true;
  }

  void release(Releaser releaser) {
    try (Step _ = () -> releaseUnlessKept(releaser)) {
      endSection();
    }
  }

  private void releaseUnlessKept(Releaser releaser) {
    if (!postpone()) {
      releaser.release();
    }
  }

  CompletableFuture<Void> releaseAsync(Releaser releaser) {
    CompletableFuture<Void> ended = CompletableFuture.runAsync(this::endSection, Runnable::run);
    return postpone() ? ended : releaser.releaseAsync().thenCompose(_ -> ended);
  }

  /** A lost hold is not kept, so that its release reports the loss. */
  private synchronized boolean postpone() {
    if (transactions == 0 || !hold.confirm()) {
      return false;
    }

    // A lease and an interrupt concern the work, and not the wait for the commit.
    hold.context().clearThread();
    if (hold.maxHoldEnd() != Clock.NEVER) {
      hold.sendMaxHold(Clock.NEVER).join();
    }

    holds.add(owner, this);
    return true;
  }

  /** Gives the kept hold to a further acquire of its thread. */
  void reuse(LockOptions options) {
    hold.check();

    if (options.minHoldNanos() > 0) {
      hold.setMinHold(Duration.ofNanos(options.minHoldNanos()));
    }
    if (options.maxHoldNanos() != Clock.NEVER) {
      hold.extend(options.maxHoldNanos());
    }

    holds.remove(owner, this);
    section = null;
    levels = 0;
  }

  @Override
  public synchronized boolean keep() {
    if (!isMutex || TransactionHook.RELEASES_AT_ONCE.isBound()) {
      return false;
    }

    transactions++;
    return true;
  }

  synchronized boolean isKept() {
    return transactions > 0;
  }

  @Override
  public void check() {
    if (!isDetached) {
      hold.check();
    }
  }

  @Override
  public void letGo() {
    if (leaveTransaction()) {
      hold.release();
    }
  }

  /** Returns whether the release is due. */
  private synchronized boolean leaveTransaction() {
    return --transactions == 0 && holds.remove(owner, this);
  }
}
