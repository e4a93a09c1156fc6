package dev.leasehold;

import java.util.concurrent.locks.LockSupport;

/**
 * The thread that refreshes the holds of a connection, reports them lost at their deadline, reports
 * long waits, and notices a frozen agent.
 *
 * <p>It sweeps over all holds, so that a short hold costs neither a timer nor a wake-up.
 */
final class Watchdog {
  /** The longest sleep. A sleep does not count suspend, so the clock must be read now and then. */
  private static final long MAX_SWEEP_INTERVAL = 250 * Clock.MILLISECOND;

  /** After this much silence with open requests, the agent is pinged. */
  private static final long PING_DELAY = Clock.SECOND;

  /** After this much silence, requests fail once their own timeout is over. */
  private static final long RESPONSE_TIMEOUT = 5 * Clock.SECOND;

  /** After this much silence, the agent is replaced as soon as it has no hold left. */
  private static final long RESTART_TIMEOUT = 15 * Clock.SECOND;

  private static final Message SILENT = Message.unavailable("the agent does not answer");

  private final Connection connection;
  private final Thread thread;

  /**
   * The latest instant of the next sweep. Only a caller that needs an earlier one wakes the thread.
   */
  private volatile long wakesAt;

  /**
   * Whether to skip the next sleep. An unpark alone is not enough: if this thread waits for the
   * lock of a hold during a sweep, that wait consumes it.
   */
  private volatile boolean isWoken;

  private volatile boolean hasReceivedMessage;
  private volatile boolean endsWhenIdle;

  /**
   * For how many nanoseconds the agent has sent nothing, counted from when a request was pending.
   * Only this thread uses it.
   */
  private long silence;

  Watchdog(Connection connection) {
    this.connection = connection;
    this.thread = connection.background.newThread("watchdog", this::run);
  }

  void start() {
    thread.start();
  }

  /** Makes sure that there is a sweep at {@code instant} or earlier. */
  void wakeBy(long instant) {
    if (instant < wakesAt) {
      isWoken = true;
      LockSupport.unpark(thread);
    }
  }

  /** Returns whether a request has failed because the agent is silent. */
  static boolean isTimeout(Message response) {
    return SILENT.equals(response);
  }

  void onMessage() {
    if (!hasReceivedMessage) {
      hasReceivedMessage = true;
    }
  }

  void endWhenIdle() {
    endsWhenIdle = true;
    wakeBy(0);
  }

  private void run() {
    try {
      sweepUntilEnd();
    } catch (Throwable e) {
      connection.abort(e); // no hold may stay without supervision
    }
    connection.finishAbort(); // does nothing unless the connection was aborted
  }

  private void sweepUntilEnd() {
    for (long before = Clock.now(); !connection.hasEnded(); ) {
      long now = Clock.now();
      // Set this before the sweep. A hold that is added meanwhile may be missed, and wakeBy() must
      // then compare with a future instant, or it would not wake this thread.
      wakesAt = now + MAX_SWEEP_INTERVAL;
      isWoken = false;

      long next = now + MAX_SWEEP_INTERVAL;
      for (AgentHold hold : connection.holds().values()) {
        // A hold whose deadline has passed in a pause of this process gets one late check. So read
        // the clock again: with the old `now`, a pause within this sweep would cost it that check.
        next = Math.min(next, hold.supervise(Clock.now()));
      }
      LongWaits.report(connection, now);

      // Cap the elapsed time, so that a pause of this process does not count as the agent's
      // silence.
      superviseAgent(now, Math.min(now - before, 2 * MAX_SWEEP_INTERVAL));
      before = now;

      wakesAt = next;
      Thread.interrupted(); // a stray interrupt would end every sleep at once
      if (!isWoken && !connection.hasEnded()) {
        LockSupport.parkNanos(next - Clock.now());
      }
    }
  }

  private void superviseAgent(long now, long elapsed) {
    if (endsWhenIdle && connection.holds().isEmpty() && !connection.hasCalls()) {
      connection.end(LossReason.CLOSED, Message.unavailable("the client was closed"));
    }

    if (hasReceivedMessage || (silence == 0 && !connection.hasCalls())) {
      hasReceivedMessage = false;
      silence = 0;
      return;
    }

    // A wait for a busy lock is silent too, so ping once with a request that is answered at once.
    if (silence < PING_DELAY && silence + elapsed >= PING_DELAY) {
      connection.release(0, response -> {}); // no hold has this id
    }

    silence += elapsed;
    boolean hasAnsweredHello = connection.version() > 0;
    if (silence >= RESTART_TIMEOUT
        && connection.holds().values().stream().noneMatch(AgentHold::isHeld)) {
      connection.end(LossReason.AGENT, SILENT);
      connection.kill();
    } else if (silence >= RESPONSE_TIMEOUT && hasAnsweredHello) {
      connection.failOverdue(now, SILENT);
    }
  }
}
