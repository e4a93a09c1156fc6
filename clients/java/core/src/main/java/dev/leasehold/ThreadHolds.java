package dev.leasehold;

import dev.leasehold.SingleLock.Side;
import java.util.ArrayDeque;
import java.util.Collection;
import java.util.Deque;
import java.util.Iterator;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/**
 * Records which thread has locked which lock, and how often, so that locks are re-entrant. All lock
 * objects of a client share it, so two objects with the same name are the same lock.
 *
 * <p>Times are nanoseconds of {@link Clock}.
 */
final class ThreadHolds {
  /**
   * How many lost holds are remembered for the message of {@code unlock()}. Programs often let a
   * hold expire and never unlock, so there must be a limit.
   */
  private static final int MAX_LOST_HOLDS = 4096;

  /**
   * The key of an entry. It declares {@code equals} itself, since the generated one of a record
   * pins its class loader.
   */
  record Owner(String name, boolean isReadWrite, Thread thread) {
    @Override
    public boolean equals(@Nullable Object other) {
      return other instanceof Owner that
          && thread.equals(that.thread)
          && isReadWrite == that.isReadWrite
          && name.equals(that.name);
    }

    @Override
    public int hashCode() {
      return 31 * name.hashCode() + thread.hashCode();
    }
  }

  /**
   * A call that has locked and is not yet unlocked. Its maximum hold may be {@link Clock#NEVER}.
   * Its handle is the hold itself, or an {@link InnerHold} if the call has re-entered the lock.
   */
  private record Level(Side side, long maxHold, Hold handle) {}

  /** One hold of one thread. Only that thread changes it. */
  static final class ThreadHold {
    final Owner owner;
    final AgentHold hold;
    volatile int exclusive;
    volatile int shared;

    /** The end of the maximum hold before each nested entry of a reader, the innermost first. */
    final Deque<Long> maxHoldEnds = new ArrayDeque<>(0);

    /** Whether a multi-lock has acquired the hold. */
    boolean isOfMultiLock;

    /** A lost hold that the thread had not unlocked when it acquired this one. */
    @Nullable ThreadHold outer;

    /** The outermost first. */
    private final Deque<Level> levels = new ArrayDeque<>(1);

    /** The handle of the first level since the last unlock. Any thread may read it. */
    private volatile @Nullable Hold outermost;

    ThreadHold(Owner owner, AgentHold hold) {
      this.owner = owner;
      this.hold = hold;
    }

    void enter(Side side, long maxHold, Hold handle) {
      levels.addLast(new Level(side, maxHold, handle));
      count(side, 1);
    }

    /** Ends the innermost level of this side, which must have one. */
    void leave(Side side) {
      Iterator<Level> outwards = levels.descendingIterator();
      while (outwards.next().side() != side) {
        // The two sides of a read-write lock are unlocked in any order.
      }
      outwards.remove();
      count(side, -1);
      outermost = levels.isEmpty() ? null : levels.getFirst().handle();
    }

    /** Returns the handle of the innermost level of this side, which must have one. */
    Hold handle(Side side) {
      Iterator<Level> outwards = levels.descendingIterator();
      Level level = outwards.next();
      while (level.side() != side) {
        level = outwards.next();
      }
      return level.handle();
    }

    /** Returns whether a level has outlasted those around it, as a reader may outlast a writer. */
    @SuppressWarnings("ReferenceEquality") // the handles of all levels are equal
    boolean isOutermost(InnerHold handle) {
      return outermost == handle;
    }

    /** Returns the longest maximum hold that a level requested, or {@link Clock#NEVER}. */
    long longestMaxHold() {
      long longest = 0;
      for (Level level : levels) {
        if (level.maxHold() == Clock.NEVER) {
          return Clock.NEVER;
        }
        longest = Math.max(longest, level.maxHold());
      }
      return longest;
    }

    private void count(Side side, int change) {
      int count = (side == Side.READ ? shared : exclusive) + change;
      if (side == Side.READ) {
        shared = count;
      } else {
        exclusive = count;
      }
    }
  }

  private final Map<Owner, ThreadHold> entries = new ConcurrentHashMap<>();

  /**
   * The entries whose hold was lost or detached, oldest first. When it is full, the oldest is
   * dropped from {@code entries} too.
   */
  private final Queue<ThreadHold> lost = new ArrayBlockingQueue<>(MAX_LOST_HOLDS);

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
      // The thread locks again without having unlocked a lost hold. Only the latest such hold is
      // kept, or a thread that never unlocks would build an endless chain.
      outer.outer = null;
      entry.outer = outer;
    }
    hold.addInternalLossCallback(loss -> remember(entry));
    hold.context().beforeDetach(() -> prepareDetach(entry));
    return entry;
  }

  private void prepareDetach(ThreadHold entry) {
    if (entry.exclusive + entry.shared > 1) {
      throw new InvalidRequestException(
          "cannot detach \"" + entry.owner.name() + "\": its thread has locked it more than once");
    }
    remember(entry); // the thread need not unlock it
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
