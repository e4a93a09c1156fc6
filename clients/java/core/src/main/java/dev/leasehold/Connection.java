package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.util.Arrays;
import java.util.Collection;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * One multiplexed connection to an agent, from its start to its end. It never reconnects, so the id
 * of a hold cannot reach another agent.
 */
final class Connection {
  /** A request that waits for its answer. */
  static final class Call {
    /** Runs once, on a thread of the connection, and must not block. */
    final Consumer<Message> onAnswer;

    /** From when a silent agent fails this call. */
    final long limit;

    volatile long position;

    Call(long limit, Consumer<Message> onAnswer) {
      this.limit = limit;
      this.onAnswer = onAnswer;
    }
  }

  private final Settings settings;
  private final Outbox outbox = new Outbox();
  private final Watchdog watchdog = new Watchdog(this);
  private final AtomicLong ids = new AtomicLong();
  private final Map<Long, Call> calls = new ConcurrentHashMap<>();
  private final Map<Long, AgentHold> holds = new ConcurrentHashMap<>();
  private final Map<Long, Consumer<Message>> watches = new ConcurrentHashMap<>();
  private final AtomicReference<@Nullable Message> ending = new AtomicReference<>();
  private final CompletableFuture<Boolean> drained = new CompletableFuture<>();
  private volatile @Nullable Transport transport;
  private volatile long version;

  private Connection(Settings settings) {
    this.settings = settings;
  }

  /** Returns at once. Requests queue up until the agent is there. */
  static Connection open(Settings settings) {
    Connection connection = new Connection(settings);
    connection.send(settings.hello(), connection::onGreeting);
    Threads.daemon("reader", connection::run).start();
    return connection;
  }

  long nextId() {
    return ids.incrementAndGet();
  }

  /** Sends a request that the agent answers without waiting for a lock. */
  void send(String fields, Consumer<Message> onAnswer) {
    send(nextId(), fields, new Call(0, onAnswer));
  }

  void send(long id, String fields, Call call) {
    calls.put(id, call);
    Message error = ending.get();
    if (error == null) {
      outbox.add(("{\"id\":" + id + "," + fields + "}\n").getBytes(UTF_8), call);
    } else {
      Threads.execute(
          () -> answer(id, error)); // the caller may hold a lock that its callback needs
    }
  }

  /** Releases a hold, or cancels a wait or a watch. */
  void release(long id, Consumer<Message> onAnswer) {
    send("\"do\":\"release\",\"hold\":" + id, onAnswer);
  }

  /** The agent never answers a watch that is cancelled before its first answer. */
  void cancelWatch(long id) {
    watches.remove(id);
    calls.remove(id);
    release(id, answer -> {});
  }

  Map<Long, AgentHold> holds() {
    return holds;
  }

  /** The receivers of {@code watch} notifications. Each gets an error when the connection ends. */
  Map<Long, Consumer<Message>> watches() {
    return watches;
  }

  Collection<Call> calls() {
    return calls.values();
  }

  Watchdog watchdog() {
    return watchdog;
  }

  /** Returns the version of the protocol, or 0 until the agent has answered {@code hello}. */
  long version() {
    return version;
  }

  boolean hasEnded() {
    return ending.get() != null;
  }

  /** Fails the calls whose limit has passed. */
  void failOverdue(long now, Message error) {
    calls.forEach(
        (id, call) -> {
          if (call.limit <= now) {
            answer(id, error);
          }
        });
  }

  /** Ends the connection. Its holds are lost before the agent can release them. */
  void end(LossReason reason, Message error) {
    if (!ending.compareAndSet(null, error)) {
      return;
    }
    holds.values().forEach(hold -> hold.lose(reason, error.text("message", "")));
    outbox.close();
    Transport open = transport;
    if (open != null) {
      open.close();
    }
    calls.keySet().forEach(id -> answer(id, error));
    watches.values().forEach(watch -> watch.accept(error));
    watchdog.wakeBy(0);
  }

  /** Gets rid of an agent that does not answer. The connection must have ended. */
  void kill() {
    Transport open = transport;
    if (open != null) {
      open.kill();
    }
  }

  /** Waits until the agent has released the locks of an ended connection, but not for ever. */
  void awaitDrained() {
    if (!drained.completeOnTimeout(false, 5, TimeUnit.SECONDS).join()) {
      kill();
    }
  }

  private void onGreeting(Message answer) {
    if (answer.isError()) {
      end(LossReason.AGENT, answer);
      return;
    }
    version = answer.number("version");
    if (answer.has("default_store")) {
      Threads.warn(
          "no store is named, so locks exclude only this user's processes on this host;"
              + " pass a URL or set LEASEHOLD_URL");
    }
  }

  /** The body of the reader thread. */
  private void run() {
    String why = "the connection to the agent failed";
    try {
      Transport opened = settings.open();
      transport = opened;
      if (hasEnded()) {
        opened.close();
      }
      Threads.daemon("writer", () -> outbox.run(opened)).start();
      watchdog.start();
      read(opened);
      why = opened.describeEnd();
    } catch (IOException e) {
      why = transport == null ? String.valueOf(e.getMessage()) : why + ": " + e.getMessage();
    } catch (RuntimeException e) {
      why += ": " + e;
    } finally {
      end(LossReason.AGENT, Message.unavailable(why));
      drained.complete(true);
    }
  }

  private void read(Transport source) throws IOException {
    byte[] buffer = new byte[1 << 16];
    int end = 0;
    for (int count; (count = source.read(buffer, end)) >= 0; ) {
      int start = 0;
      for (int i = end; i < end + count; i++) {
        if (buffer[i] == '\n') {
          dispatch(Json.parse(new String(buffer, start, i - start, UTF_8)));
          start = i + 1;
        }
      }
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
      Call call = calls.remove(message.number("id"));
      if (call != null) {
        outbox.acknowledge(call);
        call.onAnswer.accept(message);
      }
    } else if (message.has("lost")) {
      AgentHold hold = holds.get(message.number("lost"));
      if (hold != null) {
        LossReason reason = LossReason.of(message.text("reason"));
        hold.lose(
            reason,
            reason == LossReason.LEASE_ENDED ? AgentHold.LEASE_IS_OVER : message.text("why", ""));
      }
    } else {
      watches.getOrDefault(message.number("watch"), ignored -> {}).accept(message);
    }
  }

  private void answer(long id, Message message) {
    Call call = calls.remove(id);
    if (call != null) {
      call.onAnswer.accept(message);
    }
  }
}
