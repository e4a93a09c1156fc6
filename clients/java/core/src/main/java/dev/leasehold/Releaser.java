package dev.leasehold;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/**
 * Releases or detaches one {@link AgentHold}, and decides from the agent's response whether the
 * lock was lost before.
 *
 * <p>It shares the hold's lock and {@link Lease}, so that its requests keep their order with the
 * hold's own. It waits for a response only outside of the lock, which the connection's reader
 * needs.
 */
final class Releaser {
  static final Duration MIN_DETACHED_TTL = Duration.ofMillis(400);
  private static final Duration MAX_DETACHED_TTL = Duration.ofHours(24);
  private static final long DETACH_TIMEOUT = 15 * Clock.SECOND;

  /** The result of a release or a detach. */
  private enum Outcome {
    RELEASED,
    LOST,
    REPEATED
  }

  private final AgentHold hold;
  private final Client client;
  private final Connection connection;
  private final long id;
  private final Object lock;
  private final Lease lease;

  Releaser(
      AgentHold hold, Client client, Connection connection, long id, Object lock, Lease lease) {
    this.hold = hold;
    this.client = client;
    this.connection = connection;
    this.id = id;
    this.lock = lock;
    this.lease = lease;
  }

  void release() {
    finish(reportEnd(startRelease().join()));
  }

  CompletableFuture<Void> releaseAsync() {
    CompletableFuture<Outcome> outcome = startRelease();
    if (hold.context().hasReport()) {
      // Not on the callback executor, where a listener could delay the loss of another hold.
      outcome = outcome.thenApplyAsync(this::reportEnd, connection.background::execute);
    }
    return outcome.thenAcceptAsync(this::finish, connection.background::executeCallback).copy();
  }

  private CompletableFuture<Outcome> startRelease() {
    try {
      return sendRelease();
    } catch (Error e) {
      connection.abort(e);
      throw e;
    }
  }

  private CompletableFuture<Outcome> sendRelease() {
    synchronized (lock) {
      if (lease.isReleased()) {
        return CompletableFuture.completedFuture(Outcome.REPEATED);
      }

      connection.loseIfEnded(hold);
      if (lease.isLost()) {
        lease.release();
        return releaseLost().thenApply(done -> Outcome.LOST);
      }

      // The hold ends before the request leaves, since the agent may pass the lock on at once.
      boolean wasHeld = hold.isHeld();
      lease.release();
      hold.endGrace();
      hold.context().reportEndSent();

      CompletableFuture<Outcome> outcome = new CompletableFuture<>();
      String request = hold.context().finishesJob() ? Protocol.finishJob(id) : Protocol.release(id);
      connection.send(request, response -> outcome.complete(onReleaseResponse(response, wasHeld)));
      return outcome;
    }
  }

  /** If the hold was lost with its agent, a new agent frees the lock, since the work has ended. */
  private CompletableFuture<Boolean> releaseLost() {
    String instance = connection.departedInstance();
    // The hold is still registered only if no release was sent. After one, the agent may have
    // passed the claim on to another hold of this process, whose lock must not be freed.
    boolean isNeverReleased = connection.holds().containsKey(id);
    hold.freeLostLock();
    if (instance == null || !isNeverReleased || hold.lossException().reason() != LossReason.AGENT) {
      return CompletableFuture.completedFuture(true);
    }

    return client.free(hold.freeRequest(instance));
  }

  private Outcome onReleaseResponse(Message response, boolean wasHeld) {
    hold.context().reportEndResponse(response);
    if (response.has("warnings")) {
      response.list("warnings", String.class).forEach(connection.background::warn);
    }

    synchronized (lock) {
      hold.unregister();
      // The validity is the time that the hold had left at its release, and 0 if it was lost. After
      // an error, the last known deadline says whether the lock covered the work.
      if (response.isError() ? wasHeld : response.validity() > 0) {
        hold.clearLoss();
        return Outcome.RELEASED;
      }

      // If neither the deadline nor the maximum hold explains the loss, the store has lost the
      // lock.
      if (wasHeld && hold.maxHoldLeft() > Lease.MAX_HOLD_TOLERANCE) {
        hold.lose(LossReason.STORE, "the store no longer had it at its release");
      } else {
        hold.expire();
      }
      hold.loseAtRelease();
      return Outcome.LOST;
    }
  }

  String detach(Duration ttl) {
    if (ttl.compareTo(MIN_DETACHED_TTL) < 0 || ttl.compareTo(MAX_DETACHED_TTL) > 0) {
      throw new InvalidRequestException("ttl must be between 400 ms and 24 hours, got " + ttl);
    }

    hold.check();
    connection.requireDetach();
    hold.context().sections().ifPresent(HoldSections::beforeDetach);

    CompletableFuture<Message> pending = new CompletableFuture<>();
    try {
      synchronized (lock) {
        sendDetach(ttl.toNanos(), pending);
      }
    } catch (Error e) {
      connection.abort(e);
      throw e;
    }

    Message response =
        Threads.await(pending, DETACH_TIMEOUT)
            ? pending.join()
            : Message.unavailable(
                "the agent did not confirm that \"" + hold.name() + "\" is detached");
    if (response.isError()) {
      connection.release(id, released -> {}); // no caller would get a late ticket
    }

    finish(reportEnd(onDetachResponse(response)));
    if (response.isError()) {
      throw response.toException();
    }

    return response.text("ticket", "");
  }

  /** As with a release, the hold is over whatever the response. */
  private void sendDetach(long ttl, CompletableFuture<Message> pending) {
    if (!lease.isHeld()) {
      throw hold.lossException();
    }

    hold.context().runBeforeDetach();
    lease.release();
    hold.endGrace();
    hold.context().reportEndSent();
    connection.send(Protocol.detach(id, ttl), pending::complete);
  }

  private Outcome onDetachResponse(Message response) {
    hold.context().reportEndResponse(response);
    boolean isLost = "lost".equals(response.text("error"));

    synchronized (lock) {
      hold.unregister();
      if (isLost) {
        hold.lose(LossReason.STORE, "the store no longer had it when it was detached");
        hold.loseAtRelease();
      } else {
        hold.clearLoss();
      }
    }
    return isLost ? Outcome.LOST : Outcome.RELEASED;
  }

  private Outcome reportEnd(Outcome outcome) {
    if (outcome == Outcome.RELEASED) {
      hold.context().reportReleased();
    }
    return outcome;
  }

  private void finish(Outcome outcome) {
    if (outcome == Outcome.LOST) {
      throw hold.lossException();
    }
    if (outcome == Outcome.RELEASED) {
      hold.context().runOnReleased();
    }
  }
}
