package dev.leasehold;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * One {@code resume} request, which turns the ticket of a detached lock into a hold.
 *
 * <p>The caller's thread sends the request and waits. The connection's reader thread creates the
 * hold from the response, since only that says which lock the ticket is for. If the caller gives
 * up, the lock is detached again and not released, so that the ticket stays valid.
 */
final class Resumption {
  private static final long TIMEOUT_SECONDS = 30;

  private final Client client;
  private final Connection connection;
  private final ResumeOptions options;
  private final long id;
  private final long sent = Clock.now();
  private final CompletableFuture<AgentHold> result = new CompletableFuture<>();

  /** The response that granted the lock. Until then it is a placeholder. */
  private volatile Message grant = Message.unavailable("");

  Resumption(Client client, ResumeOptions options) {
    this.options = options;
    this.client = client;
    this.connection = client.connection();
    this.id = connection.nextId();
  }

  AgentHold await(String ticket) throws InterruptedException {
    if (client.listeners.isEmpty()) {
      return request(ticket);
    }

    Report report = Report.ofResume(client.listeners);
    try {
      AgentHold hold = request(ticket);
      List<String> names = grant.list("names", String.class);
      report.describe(names.isEmpty() ? List.of(hold.name()) : names, optionsOf(grant).kindName());

      if (!hold.reportTo(report)) {
        hold.freeLostLock();
        throw hold.lossException();
      }
      return hold;
    } catch (LockBusyException e) {
      report.fail(
          options.timeoutNanos == 0 ? LockListener.Failure.HELD : LockListener.Failure.TIMEOUT);
      throw e;
    } catch (InterruptedException | RuntimeException e) {
      report.fail(e);
      throw e;
    } catch (Error e) {
      connection.abort(e); // no caller will get the hold
      report.fail(e);
      throw e;
    }
  }

  private static LockOptions optionsOf(Message grant) {
    LockOptions options =
        LockOptions.defaults()
            .minHold(Duration.ofMillis(grant.number("min_hold_ms")))
            .lockDelay(Duration.ofMillis(grant.number("lock_delay_ms")));

    if (grant.fields().get("shared") instanceof Boolean isShared) {
      return isShared ? options.read() : options.write();
    }

    List<Long> permits = grant.list("permits", Long.class);
    return permits.isEmpty()
        ? options
        : options.permits(permits.get(0).intValue(), permits.get(1).intValue());
  }

  private AgentHold request(String ticket) throws InterruptedException {
    String request = Protocol.resume(ticket, options);
    try {
      connection.send(
          id,
          request,
          new Connection.Call(Clock.after(sent, options.timeoutNanos), this::onResponse));
      awaitOrCancel();
      return result.join();
    } catch (CompletionException e) {
      throw Threads.unwrap(e);
    } catch (Error e) {
      connection.abort(e); // no caller will get the hold
      throw e;
    }
  }

  /** Returns once the result is complete. A hold that wins the race with an interrupt is kept. */
  private void awaitOrCancel() throws InterruptedException {
    try {
      result.get(options.timeoutNanos / Clock.SECOND + TIMEOUT_SECONDS, TimeUnit.SECONDS);
    } catch (InterruptedException e) {
      if (cancel()) {
        throw e;
      }
      Thread.currentThread().interrupt();
    } catch (TimeoutException e) {
      if (cancel()) {
        throw new UnavailableException("the store did not answer within " + TIMEOUT_SECONDS + " s");
      }
    } catch (ExecutionException e) {
      // The caller reads it from the result.
    }
  }

  private boolean cancel() {
    boolean isCancelled = result.cancel(false);
    if (isCancelled) {
      cancelRequest();
    }
    return isCancelled;
  }

  /** Keeps the lock for its ticket, whether or not the agent has resumed it. Never releases it. */
  private void cancelRequest() {
    connection.holds().remove(id);
    // A store never shortens a lease, so the shortest TTL leaves the detached lock as it was.
    connection.send(Protocol.detach(id, Releaser.MIN_DETACHED_TTL.toNanos()), response -> {});
  }

  private void onResponse(Message response) {
    // `busy` decides, since the agent may send an error beside it.
    if (response.isError() && !response.has("busy")) {
      if (!result.isDone()) {
        cancelRequest(); // a silent agent may still grant it
      }
      result.completeExceptionally(failureOf(response));
    } else if (response.has("token")) {
      onGrant(response);
    } else {
      result.completeExceptionally(new LockBusyException("another worker has resumed this ticket"));
    }
  }

  private static RuntimeException failureOf(Message response) {
    return "lost".equals(response.text("error"))
        ? new LockLostException(response.text("message", ""))
        : response.toException();
  }

  private void onGrant(Message response) {
    grant = response;
    client.onStoreResponse();
    response.list("warnings", String.class).forEach(client.background::warn);

    AgentHold hold =
        new AgentHold(client, connection, id, response.text("name", ""), optionsOf(response));
    // Register the hold on the reader thread, so that a loss in the next message finds it.
    connection.holds().put(id, hold);
    if (result.isDone()) {
      hold.unregister();
      return;
    }

    hold.onGrant(response, sent);
    if (hold.left() > Acquisition.MIN_TIME_LEFT) {
      finish(hold);
    } else {
      hold.sendCheck(checked -> finish(hold));
    }
  }

  private void finish(AgentHold hold) {
    if (hold.isHeld()) {
      hold.startSupervision();
      result.complete(hold);
    } else {
      connection.loseIfEnded(hold);
      hold.lose(LossReason.EXPIRED, "it expired before it could be used");
      hold.freeLostLock();
      result.completeExceptionally(hold.lossException());
    }
  }
}
