package dev.leasehold;

import dev.leasehold.ThreadHolds.Owner;
import dev.leasehold.internal.TransactionHook;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/**
 * The {@link TransactionHook} of a client, and the mutexes that are <em>kept</em>: their user has
 * released them, but a transaction with its writes is still open.
 */
final class TransactionHolds {
  private final Map<Owner, HoldSections> kept = new ConcurrentHashMap<>();

  volatile @Nullable TransactionHook hook;

  /** Returns the hook, unless this thread locks or unlocks for the framework itself. */
  @Nullable TransactionHook hookIfByHand() {
    TransactionHook known = hook;
    return known != null && known.isByHand() ? known : null;
  }

  /** Returns the mutex that a transaction of this thread keeps, for which it must not wait. */
  @Nullable HoldSections findKept(String name) {
    return kept.isEmpty() ? null : kept.get(new Owner(name, false, Thread.currentThread()));
  }

  void add(Owner owner, HoldSections sections) {
    kept.put(owner, sections);
  }

  /** Returns whether the hold was kept. */
  boolean remove(Owner owner, HoldSections sections) {
    return kept.remove(owner, sections);
  }
}
