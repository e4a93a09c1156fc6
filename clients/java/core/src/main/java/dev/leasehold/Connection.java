package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * One multiplexed connection to an agent, from its start to its end. It never reconnects, so the id
 * of a hold cannot reach another agent.
 *
 * <p>An {@link Error} in the midst of a request leaves it unknown what the agent holds, so it ends
 * the connection. Otherwise the agent could renew a lock that no code will release.
 *
 * <p>It has three threads. The reader starts or reaches the agent, and dispatches its messages. The
 * writer sends what callers could not write without blocking. The watchdog supervises the holds.
 */
final class Connection {
  /** A request that waits for its response. */
  static final class Call {
    /**
     * Runs on a thread of the connection, and must not block. If it throws, it runs again with the
     * error that ends the connection.
     */
    final Consumer<Message> onResponse;

    /**
     * The instant from which this call fails if the agent is silent. With 0, only the silence
     * counts.
     */
    final long deadline;

    final AtomicBoolean isCompleted = new AtomicBoolean();

    /**
     * Where the request ends in the stream to the agent, in bytes. The outbox sets and reads it.
     */
    volatile long position;

    Call(long deadline, Consumer<Message> onResponse) {
      this.deadline = deadline;
      this.onResponse = onResponse;
    }
  }

  private record Ending(LossReason reason, Message error, boolean isByAgent) {}

  /** How many bytes of heap must be free before an abort is reported; see {@code finishAbort}. */
  private static final int MIN_FREE_HEAP = 1 << 20;

  private static final long RETRY_INTERVAL = 250 * Clock.MILLISECOND;

  /** The connections of all clients, while their reader threads run. */
  private static final Set<Connection> OPEN = ConcurrentHashMap.newKeySet();

  final Background background;

  private final Settings settings;
  private final Outbox outbox = new Outbox();
  private final Watchdog watchdog;

  /** The number after which the request ids begin. It is 0 unless clients share a memory agent. */
  private final long idRange;

  private final AtomicLong ids;
  private final Map<Long, Call> calls = new ConcurrentHashMap<>();
  private final Map<Long, AgentHold> holds = new ConcurrentHashMap<>();
  private final Map<Long, Consumer<Message>> watches = new ConcurrentHashMap<>();
  private final AtomicReference<@Nullable Ending> ending = new AtomicReference<>();
  private final CompletableFuture<Boolean> drained = new CompletableFuture<>();
  private volatile @Nullable Transport transport;

  /** The cause of an abort. Storing it needs no memory; {@code ending} is built from it later. */
  private volatile @Nullable Throwable failure;

  /** The id of the request that waits until the agent wants fresh credentials. */
  private volatile long longPollId;

  private volatile Message greeting = new Message(Map.of());

  /** Only the reader thread uses it. */
  private byte[] buffer = new byte[1 << 16];

  private Connection(Settings settings, Background background) {
    this.settings = settings;
    this.background = background;
    this.idRange = settings.newIdRange();
    this.ids = new AtomicLong(idRange);
    this.watchdog = new Watchdog(this);
  }

  /** Returns at once. Requests queue up until the agent is there. */
  static Connection open(Settings settings, Background background) {
    background.start();
    Connection connection = new Connection(settings, background);
    connection.send(settings.hello(), connection::onGreeting);
    try {
      background.newThread("reader", connection::runReader).start();
    } catch (OutOfMemoryError noThread) {
      connection.abort(noThread);
      connection.drained.complete(true);
    }
    return connection;
  }

  long nextId() {
    return ids.incrementAndGet();
  }

  /** Sends a request to which the agent responds without waiting for a lock. */
  void send(String request, Consumer<Message> onResponse) {
    send(nextId(), request, new Call(0, onResponse));
  }

  void send(long id, String request, Call call) {
    try {
      calls.put(id, call);
      Ending end = ending();
      if (end == null) {
        outbox.add(Protocol.encode(id, request), call);
      } else {
        // The caller may hold a lock that its callback needs.
        background.execute(() -> complete(id, end.error));
      }
    } catch (Error e) {
      abort(e);
      throw e;
    }
  }

  /** Releases a hold, or cancels a wait or a watch. */
  void release(long id, Consumer<Message> onResponse) {
    send(Protocol.release(id), onResponse);
  }

  /**
   * Cancels a watch. Its call is dropped here, since the agent never responds to a watch that is
   * cancelled before its first response.
   */
  void cancelWatch(long id) {
    watches.remove(id);
    calls.remove(id);
    release(id, response -> {});
  }

  Map<Long, AgentHold> holds() {
    return holds;
  }

  /**
   * Returns the connections to the same agent and store, including this one. The agent identifies
   * their holds by name and token, which those of another store may have too.
   */
  List<Connection> peers() {
    return OPEN.stream()
        .filter(other -> other.settings.storeHello().equals(settings.storeHello()))
        .filter(other -> Objects.equals(other.greeting.text("instance"), greeting.text("instance")))
        .toList();
  }

  /** The receivers of {@code watch} notifications. Each gets an error when the connection ends. */
  Map<Long, Consumer<Message>> watches() {
    return watches;
  }

  /** Sends the one request that may stay pending while the connection is idle. */
  void longPoll(String request, Consumer<Message> onResponse) {
    longPollId = nextId();
    send(longPollId, request, new Call(Clock.NEVER, onResponse));
  }

  boolean hasCalls() {
    return calls.size() > (calls.containsKey(longPollId) ? 1 : 0);
  }

  Watchdog watchdog() {
    return watchdog;
  }

  /** Returns the version of the protocol, or 0 until the agent has responded to {@code hello}. */
  long version() {
    return greeting.number("version");
  }

  /** Throws unless the agent's response to {@code hello} offers {@code detach}. */
  void requireDetach() {
    if (!Boolean.TRUE.equals(greeting.fields().get("detach"))) {
      throw new UnsupportedRequestException("a lock cannot be detached with a fallback");
    }
  }

  /** Identifies the agent's process, if the connection has ended from the agent's side. */
  @Nullable String departedInstance() {
    Ending end = ending.get();
    return end != null && end.isByAgent ? greeting.text("instance") : null;
  }

  boolean hasEnded() {
    return failure != null || ending.get() != null;
  }

  /** Fails the calls whose deadline has passed. */
  void failOverdue(long now, Message error) {
    calls.forEach((id, call) -> {
      if (call.deadline <= now) {
        complete(id, error);
      }
    });
  }

  /** Ends the connection. Its holds are lost before the agent can release them. */
  void end(LossReason reason, Message error) {
    end(new Ending(reason, error, false));
  }

  private void end(Ending end) {
    if (failure == null && ending.compareAndSet(null, end)) {
      reportEnd();
    }
  }

  /** Ends the connection without allocating. Its holds count as lost at once. */
  void abort(Throwable cause) {
    if (failure == null) {
      failure = cause;
    }
    watchdog.wakeBy(0);
  }

  private @Nullable Ending ending() {
    Throwable cause = failure;
    if (cause != null && ending.get() == null) {
      Message error = Message.unavailable("the connection to the agent failed: " + cause);
      ending.compareAndSet(null, new Ending(LossReason.OTHER, error, false));
    }
    return ending.get();
  }

  /** Reports the loss of a hold if the connection has ended. */
  void loseIfEnded(AgentHold hold) {
    Ending end = ending();
    if (end != null) {
      hold.lose(end.reason, end.error.text("message", ""));
    }
  }

  /**
   * Loses all holds, and fails all calls and watches. If an error interrupts this, calling it again
   * does the rest.
   */
  private void reportEnd() {
    Ending end = ending();
    if (end != null) {
      holds.values().forEach(this::loseIfEnded);
      outbox.close();
      calls.keySet().forEach(id -> complete(id, end.error));
      watches.values().forEach(watch -> watch.accept(end.error));
      watchdog.wakeBy(0);
    }
  }

  /** Reports an abort as soon as the heap allows it. Only the connection's threads call this. */
  void finishAbort() {
    while (failure != null) {
      try {
        // This allocation tests that the heap has room again. Reporting the end may load classes,
        // and one whose initialization runs out of memory stays unusable.
        var _ = new byte[MIN_FREE_HEAP];
        reportEnd();
        return;
      } catch (VirtualMachineError e) {
        stopRenewals();
        LockSupport.parkNanos(RETRY_INTERVAL);
      }
    }
  }

  /**
   * Kills the agent, so that its locks expire. Closing the pipe would also stop the renewals, but
   * that needs memory, and the heap may be full.
   */
  private void stopRenewals() {
    try {
      kill();
    } catch (VirtualMachineError e) {
      // The caller tries again.
    }
  }

  /** Gets rid of an agent that does not respond. The connection must have ended. */
  void kill() {
    Transport open = transport;
    if (open != null) {
      open.kill();
    }
  }

  /** Notes that the client is closed, and that only the releases of its lost holds will follow. */
  void onClientClosed() {
    Transport open = transport;
    if (open != null) {
      open.onClientClosed();
    }
  }

  /** Completes when the agent has released the locks of an ended connection. */
  CompletableFuture<Boolean> drained() {
    return drained;
  }

  private void onGreeting(Message response) {
    if (response.isError()) {
      end(LossReason.AGENT, response);
      return;
    }

    // Such an agent silently ignores options of a hold, which would weaken its lock.
    long version = response.number("version");
    if (version < Protocol.VERSION) {
      String why =
          "the agent speaks protocol version %s, and this client needs %s: upgrade the agent"
              .formatted(version, Protocol.VERSION);
      end(LossReason.AGENT, Message.unsupported(why));
      return;
    }

    greeting = response;

    Callable<Credentials> provider = settings.credentials();
    if (provider != null) {
      new CredentialSupply(this, provider).supply();
    }

    if (response.has("default_store")) {
      background.warn(
          "no store is named, so locks exclude only this user's processes on this host;"
              + " pass a URL or set LEASEHOLD_URL");
    }
  }

  private void runReader() {
    try {
      OPEN.add(this);
      end(new Ending(LossReason.AGENT, Message.unavailable(serve()), true));
    } catch (Throwable e) {
      abort(e);
    }
    OPEN.remove(this);
    if (failure != null) {
      finishAbort();
      discardInput();
    }
    drained.complete(true);
  }

  /** Reads until the stream ends, and returns why it did. */
  private String serve() {
    try {
      // The JDK may start a thread to wait for the agent's process. That thread would inherit the
      // application's class loader, and keep it from being unloaded.
      Thread.currentThread().setContextClassLoader(null);
      Transport opened = settings.open(idRange);
      transport = opened;
      startWriter(opened);
      watchdog.start();
      read(opened);
      return opened.describeEnd();
    } catch (IOException e) {
      return (transport == null ? "" : "the connection to the agent failed: ") + e.getMessage();
    }
  }

  private void startWriter(Transport opened) {
    try {
      background.newThread("writer", () -> runWriter(opened)).start();
    } catch (Error e) {
      opened.close();
      throw e;
    }
  }

  /**
   * The body of the writer thread. It also closes the stream, since closing may block behind a
   * write, which no other thread can afford.
   */
  private void runWriter(Transport opened) {
    try {
      outbox.run(opened);
    } catch (Throwable e) {
      abort(e);
      finishAbort();
    }

    try {
      opened.close();
    } catch (Throwable e) {
      stopRenewals();
    }
  }

  /** Lets the agent write its last responses, so that it can exit. */
  private void discardInput() {
    Transport source = transport;
    try {
      while (source != null && source.read(buffer, 0) >= 0) {
        // All calls have been completed with an error.
      }
    } catch (IOException | RuntimeException | VirtualMachineError e) {
      stopRenewals();
    }
  }

  private void read(Transport source) throws IOException {
    int end = 0;
    for (int count; (count = source.read(buffer, end)) >= 0; ) {
      int start = 0;
      for (int i = end; i < end + count; i++) {
        if (buffer[i] == '\n') {
          dispatch(Json.parse(new String(buffer, start, i - start, UTF_8)));
          start = i + 1;
        }
      }

      // Keep the incomplete last line, and make room if it fills the buffer.
      end += count - start;
      System.arraycopy(buffer, start, buffer, 0, end);
      if (end == buffer.length) {
        buffer = Arrays.copyOf(buffer, 2 * end);
      }
    }
  }

  private void dispatch(Message message) {
    watchdog.onMessage();
    if (message.has("id")) {
      long id = message.number("id");
      Call call = calls.get(id);
      if (call != null) {
        outbox.acknowledge(call);
        complete(id, call, message);
      }
    } else if (message.has("lost")) {
      AgentHold hold = holds.get(message.number("lost"));
      if (hold != null) {
        LossReason reason = LossReason.of(message.text("reason"));
        hold.lose(
            reason,
            reason == LossReason.LEASE_ENDED
                ? AgentHold.MAX_HOLD_MESSAGE
                : message.text("why", ""));
      }
    } else if (message.has("warning")) {
      background.warn(message.text("warning", ""));
    } else {
      watches.getOrDefault(message.number("watch"), ignored -> {}).accept(message);
    }
  }

  private void complete(long id, Message message) {
    Call call = calls.get(id);
    if (call != null) {
      complete(id, call, message);
    }
  }

  private void complete(long id, Call call, Message message) {
    if (call.isCompleted.getAndSet(true)) {
      return;
    }

    try {
      call.onResponse.accept(message);
    } catch (Throwable e) {
      call.isCompleted.set(false);
      abort(e);
      throw e;
    }

    calls.remove(id);
  }
}
