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
 */
public record LockInfo(String name, List<ClaimInfo> holders, List<ClaimInfo> waiters, int permits) {
  static LockInfo of(Message lock) {
    return new LockInfo(
        lock.text("name", ""),
        lock.list("holders", Message.class).stream().map(ClaimInfo::of).toList(),
        lock.list("waiters", Message.class).stream().map(ClaimInfo::of).toList(),
        (int) lock.number("permits"));
  }

  /** Returns the holders that were not force-released. */
  List<ClaimInfo> activeHolders() {
    return holders.stream().filter(holder -> !holder.state().equals("revoked")).toList();
  }
}
