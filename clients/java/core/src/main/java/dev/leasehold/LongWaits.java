package dev.leasehold;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Tells the agent which holds each long wait blocks, so that it can detect deadlocks and explain
 * the wait.
 *
 * <p>The {@link Watchdog} calls it in each sweep, and the holds of a thread are looked up only
 * then. So an acquire needs no timer, and no thread-local state that could pin a class loader.
 */
final class LongWaits {
  /** A wait with at most this timeout ends before the agent would warn of it. */
  static final long MAX_UNREPORTED_TIMEOUT = 30 * Clock.SECOND;

  private static final long REPORT_DELAY = Clock.SECOND;

  /** The agent's limit for one request. */
  private static final int MAX_HOLDS = 64;

  /** An {@code acquire} request, and the instant at which it was sent. */
  record Wait(long id, long sent, Caller caller, boolean isStandby) {}

  /** A hold that a wait blocks. */
  record Blocked(AgentHold hold, Ownership ownership) {}

  private LongWaits() {}

  /** Reports each wait of the connection that has become long, once. */
  static void report(Connection connection, long now) {
    List<Wait> due = new ArrayList<>();
    for (AgentHold hold : connection.holds().values()) {
      Wait wait = hold.context().unreportedWait();
      if (wait != null && now - wait.sent() >= REPORT_DELAY && hold.isWaiting()) {
        hold.context().setUnreportedWait(null);
        due.add(wait);
      }
    }
    if (due.isEmpty()) {
      return;
    }

    Map<Thread, List<Blocked>> holds = holdsByThread(connection);
    for (Wait wait : due) {
      String request = request(wait, holds.getOrDefault(wait.caller().thread(), List.of()));
      connection.send(request, response -> {}); // an older agent rejects it, which is harmless
    }
  }

  /** Returns the holds of each thread. The certain ones come first, and then the innermost. */
  private static Map<Thread, List<Blocked>> holdsByThread(Connection connection) {
    Map<Thread, List<Blocked>> holds = new HashMap<>();
    for (Connection peer : connection.peers()) {
      for (AgentHold hold : peer.holds().values()) {
        Ownership ownership = hold.context().ownership();
        if (ownership != null && hold.isGranted()) {
          holds
              .computeIfAbsent(ownership.thread(), _ -> new ArrayList<>())
              .add(new Blocked(hold, ownership));
        }
      }
    }

    Comparator<Ownership> order =
        Comparator.comparing(Ownership::isCertain).thenComparingLong(Ownership::since).reversed();
    holds.values().forEach(own -> own.sort(Comparator.comparing(Blocked::ownership, order)));
    return holds;
  }

  private static String request(Wait wait, List<Blocked> ofThread) {
    Caller caller = wait.caller();
    List<Blocked> holds =
        ofThread.stream().filter(each -> each.ownership().includes(caller.began())).toList();

    boolean isCertain =
        switch (caller.mode()) {
          case UNINTERRUPTIBLE -> true;
          case INTERRUPTIBLE -> holds.stream().noneMatch(each -> each.hold().willInterrupt());
          case ASYNC -> false;
        };

    List<String> described =
        holds.stream()
            .limit(MAX_HOLDS)
            .map(each ->
                Protocol.blockedHold(
                    each.hold().name(),
                    each.hold().token(),
                    caller.isBlocked() && each.ownership().isCertain()))
            .toList();
    return Protocol.waiting(
        wait.id(), isCertain, described, caller.blocksMainThread(), wait.isStandby());
  }
}
