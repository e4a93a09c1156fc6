package dev.leasehold;

import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executor;
import org.jspecify.annotations.Nullable;

/**
 * The state behind one {@link Leasehold}, which all its locks share: the connection to the agent,
 * the background threads, and the records of which thread holds what. It opens a connection for the
 * first request, and a new one whenever the last has ended.
 */
final class Client {
  /** How long a request that waits for no lock may take. */
  private static final long RESPONSE_TIMEOUT = 30 * Clock.SECOND;

  /** How long {@link #close} waits for the listeners of elections, and then for the agent. */
  private static final long CLOSE_TIMEOUT = 5 * Clock.SECOND;

  /** How long {@link #close} waits for callbacks that are still running. */
  private static final long JOIN_TIMEOUT = Clock.SECOND;

  /** How long the release of a lost hold waits for a new agent to free its lock. */
  private static final long FREE_TIMEOUT = 5 * Clock.SECOND;

  private static final String CLOSED = "the client was closed";
  private static final String PROBE_NAME = "leasehold-ping";

  final List<LockListener> listeners = new CopyOnWriteArrayList<>();
  final ThreadHolds threadHolds = new ThreadHolds();
  final TransactionHolds transactionHolds = new TransactionHolds();
  final Permits permits = new Permits();
  final Set<BackgroundLoop> loops = ConcurrentHashMap.newKeySet();
  final Settings settings;
  final Background background;

  /**
   * The store's limit on the TTL plus the lock delay, in nanoseconds. It is known only once the
   * store has rejected a request that exceeds it.
   */
  volatile long maxTtl = Clock.NEVER;

  /** Guards {@code probe} and the opening of a connection, so that none opens after the close. */
  private final Object lock = new Object();

  private volatile @Nullable Connection connection;
  private volatile boolean isClosed;

  /** Whether the store has ever responded. Until then, even a wait without a timeout may fail. */
  private volatile boolean hasSeenStore;

  private @Nullable CompletableFuture<Message> probe;

  Client(Settings settings, @Nullable Executor callbackExecutor) {
    this.settings = settings;
    this.background = new Background(callbackExecutor);
  }

  Connection connection() {
    Connection current = connection;
    if (current != null && !current.hasEnded() && !isClosed) {
      return current;
    }

    synchronized (lock) {
      if (isClosed) {
        throw closedException();
      }

      // Another thread may have connected meanwhile.
      current = connection;
      if (current == null || current.hasEnded()) {
        current = Connection.open(settings, background);
        connection = current;
      }
      return current;
    }
  }

  /**
   * Ends the connection, so that the agent frees all its locks. An error such as {@code
   * OutOfMemoryError} may have left a hold that no code will release.
   */
  void abort(Error cause) {
    Connection current = connection;
    if (current != null) {
      current.abort(cause);
    }
  }

  static IllegalStateException closedException() {
    return new IllegalStateException("the Leasehold client is closed");
  }

  boolean isClosed() {
    return isClosed;
  }

  boolean hasSeenStore() {
    return hasSeenStore;
  }

  void onStoreResponse() {
    if (!hasSeenStore) {
      hasSeenStore = true;
    }
  }

  List<AgentHold> holds() {
    Connection current = connection;
    return current == null ? List.of() : List.copyOf(current.holds().values());
  }

  boolean isHolding(String name) {
    Connection current = connection;
    return current != null
        && current.holds().values().stream().anyMatch(hold -> hold.covers(name) && hold.isHeld());
  }

  /** Sends a request that holds nothing, and waits for its response regardless of interrupts. */
  Message call(String request) {
    return await(send(request), RESPONSE_TIMEOUT);
  }

  static Message await(CompletableFuture<Message> pending, long timeout) {
    if (!Threads.await(pending, timeout)) {
      throw new UnavailableException(
          "the store did not answer within " + Clock.millis(timeout) + " ms");
    }
    Message response = pending.join();
    if (response.isError()) {
      throw response.toException();
    }
    return response;
  }

  /** Checks whether the store responds. Concurrent callers share one request. */
  CompletableFuture<Message> probe() {
    synchronized (lock) {
      if (probe == null || probe.isDone()) {
        probe = send(Protocol.inspect(PROBE_NAME));
      }
      return probe;
    }
  }

  private CompletableFuture<Message> send(String request) {
    CompletableFuture<Message> pending = new CompletableFuture<>();
    connection()
        .send(
            request,
            response -> {
              if (!response.isError()) {
                onStoreResponse();
              }
              pending.complete(response);
            });
    return pending;
  }

  LockInfo inspect(String name) {
    return LockInfo.of(call(Protocol.inspect(name)).object("lock"));
  }

  int revoke(String name) {
    List<AgentHold> own =
        holds().stream().filter(hold -> hold.covers(name) && hold.isHeld()).toList();
    long revoked = call(Protocol.revoke(name)).number("revoked");
    // The agent may notice the revocation only at its next renewal, so this client ends its own
    // holds now.
    for (AgentHold hold : own) {
      hold.lose(LossReason.REVOKED, "it was force-released");
      hold.freeLostLock();
    }
    return (int) revoked;
  }

  /**
   * Asks the current agent to free the claims of an earlier one. It does so only if that one has
   * exited. The future never fails, since the locks expire in any case.
   */
  CompletableFuture<Boolean> free(String request) {
    CompletableFuture<Boolean> done = new CompletableFuture<>();
    try {
      connection().send(request, response -> done.complete(true));
      background.schedule(FREE_TIMEOUT, () -> done.complete(true));
    } catch (IllegalStateException closed) {
      done.complete(true);
    }
    return done;
  }

  void close() {
    Connection last = rejectRequests();
    holds().forEach(AgentHold::cancelIfWaiting);
    holds().forEach(hold -> hold.lose(LossReason.CLOSED, CLOSED));

    // The loops are the threads of elections. A leader stops its work, and then releases its hold.
    Threads.await(stopLoops(), CLOSE_TIMEOUT);

    // The end of the connection would free the remaining locks under running work. As after any
    // loss, each is freed by its release or at its last deadline.
    if (last != null && !last.holds().isEmpty()) {
      last.onClientClosed();
      closeWhenIdle(0);
      return;
    }

    if (last != null) {
      last.end(LossReason.CLOSED, Message.unavailable(CLOSED));
      if (!Threads.await(last.drained(), CLOSE_TIMEOUT)) {
        last.kill();
      }
    }

    background.close();
    background.join(JOIN_TIMEOUT);
  }

  /**
   * Ends all waits, and closes after the last release. Returns whether that has happened within
   * {@code timeout} nanoseconds.
   */
  boolean closeWhenIdle(long timeout) {
    Connection last = rejectRequests();
    CompletableFuture<?> idle = stopLoops();
    if (last != null) {
      last.holds().values().forEach(AgentHold::cancelIfWaiting);
      last.watchdog().endWhenIdle();
      idle = CompletableFuture.allOf(idle, last.drained());
    }

    boolean isDone = Threads.await(idle.thenRun(background::close), timeout);
    if (isDone) {
      background.join(Math.min(timeout, JOIN_TIMEOUT));
    }
    return isDone;
  }

  private CompletableFuture<Void> stopLoops() {
    return CompletableFuture.allOf(
        loops.stream().map(BackgroundLoop::stop).toArray(CompletableFuture<?>[]::new));
  }

  private @Nullable Connection rejectRequests() {
    synchronized (lock) {
      isClosed = true;
      return connection;
    }
  }
}
