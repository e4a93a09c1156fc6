package dev.leasehold.internal;

import dev.leasehold.Hold;
import dev.leasehold.LockListener;
import java.time.Duration;

/**
 * Ties the blocking locks of a client to the transactions that a framework binds to threads. It is
 * installed as a listener, so that the API needs no method for it, but it receives no events.
 */
public interface TransactionHook extends LockListener {
  /** While this is bound, no transaction begins to keep a hold that this thread releases. */
  ScopedValue<Boolean> RELEASES_AT_ONCE = ScopedValue.newInstance();

  /** Returns false while this thread locks or unlocks for the framework itself. */
  boolean isByHand();

  /**
   * Is called on a thread that has just got an exclusive hold. If it throws, the acquire fails.
   *
   * @param isNew false if the thread had the locks already
   */
  Section begin(Hold hold, boolean isNew);

  /** Returns after how long a wait without a timeout fails if {@link #mayBlockOthers}. */
  Duration waitLimit();

  /** Returns whether this thread's transaction has rows or locks that others may wait for. */
  boolean mayBlockOthers();

  /** The application's work under a hold. Only the thread that began it calls these methods. */
  interface Section {
    /** Is called before the hold writes a fence in SQL. */
    default void onFence() {}

    /** Is called before the release, which also follows if it throws. */
    default void end(Keeper keeper) {}
  }

  /** Postpones the release of a hold. */
  interface Keeper {
    /** Keeps the hold until the matching {@link #letGo}. Returns false if it cannot be kept. */
    boolean keep();

    /** Throws if the hold was lost. */
    void check();

    void letGo();
  }
}
