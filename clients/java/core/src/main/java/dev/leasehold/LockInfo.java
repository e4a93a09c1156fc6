package dev.leasehold;

import java.util.List;

/**
 * A lock as the store has it. This is a snapshot: it may have changed by the time it is read.
 *
 * @param name the name of the lock
 * @param holders the claims that hold it
 * @param waiters the claims that wait for it, in queue order
 * @param permits the capacity of a semaphore, 65536 for a read-write lock, and 0 for a mutex or a
 *     free lock
 * @param poolSize the number of members if this is a pool with waiters, and otherwise 0
 */
public record LockInfo(
    String name, List<ClaimInfo> holders, List<ClaimInfo> waiters, int permits, int poolSize) {
  /** Describes a lock that is not a pool. */
  public LockInfo(String name, List<ClaimInfo> holders, List<ClaimInfo> waiters, int permits) {
    this(name, holders, waiters, permits, 0);
  }

  static LockInfo of(Message lock) {
    return new LockInfo(
        lock.text("name", ""),
        lock.list("holders", Message.class).stream().map(ClaimInfo::of).toList(),
        lock.list("waiters", Message.class).stream().map(ClaimInfo::of).toList(),
        (int) lock.number("permits"),
        (int) lock.number("pool_size"));
  }

  /** Returns the holders that were not force-released. */
  List<ClaimInfo> activeHolders() {
    return holders.stream().filter(holder -> !holder.state().equals("revoked")).toList();
  }
}
