package dev.leasehold;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The semaphore permits that a client holds, which all its {@code LeaseSemaphore} objects share.
 *
 * <p>Users release any number of permits, but the agent can only release a whole hold, or downgrade
 * it to one permit. So this class counts the unreleased permits of each hold, and has a request
 * sent when one or none is left.
 */
final class Permits {
  private static final class Grant {
    final Thread thread = Thread.currentThread();
    final AgentHold hold;

    /** How many of the hold's permits the user has not released. */
    int open;

    Grant(AgentHold hold, int permits) {
      this.hold = hold;
      this.open = permits;
    }
  }

  /** The numbers of permits from {@code trySetPermits} and {@code addPermits}, by name. */
  final Map<String, Integer> capacities = new ConcurrentHashMap<>();

  private final Map<String, List<Grant>> grants = new HashMap<>();

  synchronized void add(AgentHold hold, int permits) {
    grants.computeIfAbsent(hold.name(), name -> new ArrayList<>()).add(new Grant(hold, permits));
  }

  /** Counts permits as released, and returns the requests that update the store. */
  synchronized List<Runnable> takeBack(String name, int permits) {
    List<Grant> held = grants.getOrDefault(name, List.of());
    long total = held.stream().mapToLong(grant -> grant.open).sum();
    if (total < permits) {
      throw new IllegalStateException(
          "cannot release %d permits of \"%s\": this client holds %d"
              .formatted(permits, name, total));
    }
    if (total == permits) {
      grants.remove(name);
    }
    return takeBack(held, permits);
  }

  private static List<Runnable> takeBack(List<Grant> held, int permits) {
    List<Runnable> steps = new ArrayList<>();
    for (int rest = permits; rest > 0; ) {
      Grant grant = choose(held);
      int count = Math.min(rest, grant.open);
      rest -= count;
      grant.open -= count;
      if (grant.open == 0) {
        held.remove(grant);
        steps.add(grant.hold::release);
      } else if (grant.open == 1) {
        steps.add(() -> downgrade(grant.hold));
      }
    }
    return steps;
  }

  /** Prefers this thread's latest grant, and then a lost one, which protects no work. */
  private static Grant choose(List<Grant> held) {
    for (int i = held.size() - 1; i >= 0; i--) {
      if (held.get(i).thread == Thread.currentThread()) {
        return held.get(i);
      }
    }
    return held.stream().filter(grant -> !grant.hold.isHeld()).findFirst().orElse(held.get(0));
  }

  private static void downgrade(AgentHold hold) {
    try {
      hold.downgrade();
    } catch (LockLostException e) {
      // Another thread may have released the last permit meanwhile.
      if (e.reason() != LossReason.RELEASED) {
        throw e;
      }
    }
  }
}
