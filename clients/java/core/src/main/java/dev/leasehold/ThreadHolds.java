package dev.leasehold;

import java.util.ArrayDeque;
import java.util.Collection;
import java.util.Deque;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/** Which thread has entered which lock how often. All lock objects of a client share this. */
final class ThreadHolds {
  /**
   * How many lost holds are remembered for the message of {@code unlock()}. Programs often let a
   * lease expire and never unlock, so there must be a limit.
   */
  private static final int MOST_LOST = 4096;

  record Owner(String name, boolean isReadWrite, Thread thread) {}

  /** One hold of one thread. Only that thread changes it. */
  static final class ThreadHold {
    final Owner owner;
    final AgentHold hold;
    volatile int exclusive;
    volatile int shared;

    /** The end of the lease before each nested entry of a reader, the innermost first. */
    final Deque<Long> leaseEnds = new ArrayDeque<>(0);

    /** A lost hold that the thread had not unlocked when it acquired this one. */
    @Nullable ThreadHold outer;

    ThreadHold(Owner owner, AgentHold hold) {
      this.owner = owner;
      this.hold = hold;
    }
  }

  private final Map<Owner, ThreadHold> entries = new ConcurrentHashMap<>();
  private final Queue<ThreadHold> lost = new ArrayBlockingQueue<>(MOST_LOST);

  @Nullable ThreadHold get(Owner owner) {
    return entries.get(owner);
  }

  Collection<ThreadHold> all() {
    return entries.values();
  }

  ThreadHold add(Owner owner, AgentHold hold) {
    ThreadHold entry = new ThreadHold(owner, hold);
    ThreadHold outer = entries.put(owner, entry);
    if (outer != null) {
      outer.outer = null;
      entry.outer = outer;
    }
    hold.onLost(loss -> remember(entry));
    return entry;
  }

  void remove(ThreadHold entry) {
    ThreadHold outer = entry.outer;
    if (outer == null) {
      entries.remove(entry.owner);
    } else {
      entries.put(entry.owner, outer);
      remember(outer);
    }
  }

  private void remember(ThreadHold entry) {
    while (!lost.offer(entry)) {
      ThreadHold oldest = lost.poll();
      if (oldest != null) {
        entries.remove(oldest.owner, oldest);
      }
    }
  }
}
