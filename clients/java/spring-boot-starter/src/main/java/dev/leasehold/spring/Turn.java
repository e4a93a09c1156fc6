package dev.leasehold.spring;

import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * One call's exclusive use of locks that it re-enters. Reactive methods and coroutines can make
 * such calls in parallel, and the store cannot tell those apart.
 *
 * <p>So the calls exclude each other in this process. Each re-entered lock has a {@code Gate},
 * which one turn occupies at a time, and a call runs once its turn occupies all the gates that it
 * needs.
 */
final class Turn {
  /** Admits one of the calls that re-enter one lock of one method or transaction. */
  static final class Gate {
    private final Set<Turn> waiters = new LinkedHashSet<>();
    private volatile @Nullable Turn occupant;

    boolean isHeldByCurrentThread() {
      Turn turn = occupant;
      return turn != null && Thread.currentThread().equals(turn.thread);
    }
  }

  /** Guards all gates, so that a turn takes all of its gates at once and cannot deadlock. */
  private static final Object GATES = new Object();

  private static final ThreadLocal<Map<String, Gate>> CURRENT = new ThreadLocal<>();

  private final @Nullable Thread thread;
  private final CompletableFuture<Boolean> granted = new CompletableFuture<>();
  private List<Gate> gates = List.of();
  private boolean isOver;

  /**
   * Takes the thread of a blocking call, or null. Nested blocking calls on that thread skip the
   * gates that this turn occupies.
   */
  Turn(@Nullable Thread thread) {
    this.thread = thread;
  }

  /** Returns the gates, by lock name, for the blocking calls of this thread. */
  static Map<String, Gate> currentGates() {
    Map<String, Gate> gates = CURRENT.get();
    return gates == null ? Map.of() : gates;
  }

  /** Sets the gates of this thread, and returns its earlier ones. */
  static Map<String, Gate> replaceGates(Map<String, Gate> gates) {
    Map<String, Gate> earlier = currentGates();
    if (gates.isEmpty()) {
      CURRENT.remove();
    } else {
      CURRENT.set(gates);
    }
    return earlier;
  }

  /** Returns a future that completes once this turn has all the gates. Call it only once. */
  CompletableFuture<Boolean> enter(List<Gate> needed) {
    if (!needed.isEmpty()) {
      synchronized (GATES) {
        if (isOver) {
          return granted;
        }
        gates = needed;
        if (!tryOccupy()) {
          gates.forEach(gate -> gate.waiters.add(this));
          return granted;
        }
      }
    }

    return CompletableFuture.completedFuture(true);
  }

  /** Frees the gates, or stops waiting for them. */
  void leave() {
    List<Turn> admitted = new ArrayList<>();
    synchronized (GATES) {
      isOver = true;
      for (Gate gate : gates) {
        gate.waiters.remove(this);
        if (equals(gate.occupant)) {
          gate.occupant = null;
        }
      }
      gates.forEach(gate -> admitNext(gate, admitted));
    }

    // Outside of the monitor, since completing a future runs the code that waits for it.
    admitted.forEach(next -> next.granted.complete(true));
  }

  private static void admitNext(Gate gate, List<Turn> admitted) {
    if (gate.occupant != null) {
      return;
    }
    for (Turn next : gate.waiters) {
      if (next.tryOccupy()) {
        next.gates.forEach(each -> each.waiters.remove(next));
        admitted.add(next);
        return;
      }
    }
  }

  private boolean tryOccupy() {
    boolean areFree = gates.stream().allMatch(gate -> gate.occupant == null);
    if (areFree) {
      gates.forEach(gate -> gate.occupant = this);
    }
    return areFree;
  }
}
