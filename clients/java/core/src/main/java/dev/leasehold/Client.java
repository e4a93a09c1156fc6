package dev.leasehold;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** What all locks of one {@link Leasehold} share. It opens a connection whenever there is none. */
final class Client {
  /** How long a request that waits for no lock may take, in seconds. */
  private static final long ANSWER_LIMIT = 30;

  private static final String PROBE = "\"do\":\"inspect\",\"name\":\"leasehold-ping\"";

  final List<LockListener> listeners = new CopyOnWriteArrayList<>();
  final ThreadHolds threadHolds = new ThreadHolds();
  final Permits permits = new Permits();
  final Settings settings;

  private final ReentrantLock lock = new ReentrantLock();
  private volatile @Nullable Connection connection;
  private volatile boolean isClosed;
  private volatile boolean hasSeenStore;
  private @Nullable CompletableFuture<Message> probe;

  Client(Settings settings) {
    this.settings = settings;
  }

  Connection connection() {
    Connection current = connection;
    if (current != null && !current.hasEnded() && !isClosed) {
      return current;
    }
    lock.lock();
    try {
      if (isClosed) {
        throw closedException();
      }
      current = connection;
      if (current == null || current.hasEnded()) {
        current = Connection.open(settings);
        connection = current;
      }
      return current;
    } finally {
      lock.unlock();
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

  void onStoreAnswered() {
    if (!hasSeenStore) {
      hasSeenStore = true;
    }
  }

  List<AgentHold> holds() {
    Connection current = connection;
    return current == null ? List.of() : List.copyOf(current.holds().values());
  }

  /** Sends a request that holds nothing, and waits for its answer regardless of interrupts. */
  Message ask(String fields) {
    return await(send(fields), ANSWER_LIMIT * Clock.SECOND);
  }

  static Message await(CompletableFuture<Message> pending, long timeout) {
    Message late =
        Message.unavailable("the store did not answer within " + Clock.millis(timeout) + " ms");
    Message answer = pending.copy().completeOnTimeout(late, timeout, TimeUnit.NANOSECONDS).join();
    if (answer.isError()) {
      throw answer.toException();
    }
    return answer;
  }

  /** Asks whether the store answers. Concurrent callers share one request. */
  CompletableFuture<Message> probe() {
    lock.lock();
    try {
      if (probe == null || probe.isDone()) {
        probe = send(PROBE);
      }
      return probe;
    } finally {
      lock.unlock();
    }
  }

  private CompletableFuture<Message> send(String fields) {
    CompletableFuture<Message> pending = new CompletableFuture<>();
    connection()
        .send(
            fields,
            answer -> {
              if (!answer.isError()) {
                onStoreAnswered();
              }
              pending.complete(answer);
            });
    return pending;
  }

  LockInfo inspect(String name) {
    return LockInfo.of(ask("\"do\":\"inspect\",\"name\":" + Json.quote(name)).object("lock"));
  }

  int revoke(String name) {
    List<AgentHold> own =
        holds().stream().filter(it -> it.name().equals(name) && it.isHeld()).toList();
    long revoked = ask("\"do\":\"revoke\",\"name\":" + Json.quote(name)).number("revoked");
    // The agent may learn of it only at its next renewal.
    for (AgentHold hold : own) {
      hold.lose(LossReason.REVOKED, "it was force-released");
      hold.giveUp();
    }
    return (int) revoked;
  }

  void emit(Consumer<LockListener> event) {
    for (LockListener listener : listeners) {
      Threads.guarded(() -> event.accept(listener));
    }
  }

  void close() {
    Connection last = refuseRequests();
    if (last != null) {
      last.end(LossReason.CLOSED, Message.unavailable("the client was closed"));
      last.awaitDrained();
    }
  }

  void closeWhenIdle() {
    Connection last = refuseRequests();
    if (last != null) {
      last.holds().values().forEach(AgentHold::abandonIfWaiting);
      last.watchdog().endWhenIdle();
    }
  }

  private @Nullable Connection refuseRequests() {
    lock.lock();
    try {
      isClosed = true;
      return connection;
    } finally {
      lock.unlock();
    }
  }
}
