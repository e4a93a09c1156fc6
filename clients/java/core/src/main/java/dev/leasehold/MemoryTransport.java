package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import org.jspecify.annotations.Nullable;

/**
 * The transport of one client of a {@code memory:} store. All such clients share the pipes of one
 * {@link MemoryAgent}, and this class makes a client's share look like a connection of its own.
 *
 * <p>An agent frees a client's locks when its connection ends, but the shared pipes stay open for
 * the other clients. So this class records each hold, wait and watch as the requests pass through.
 * When it is closed, it sends a <em>cleanup</em> request for each, and ends its stream once the
 * agent has responded to all of them.
 */
final class MemoryTransport implements Transport {
  /** Marks the end of the stream in the inbox. Every real line has at least one byte. */
  private static final ByteBuffer END = ByteBuffer.allocate(0);

  /** What the end of this connection must do about a hold, a wait or a watch. */
  private enum Cleanup {
    RELEASE,
    /** A wait with a lock delay. It is cancelled by a release, until a grant makes it EXPIRE. */
    EXPIRE_IF_GRANTED,
    /** A hold with a lock delay. It must expire, since a release would skip the delay. */
    EXPIRE
  }

  private final MemoryAgent agent;

  /** The number after which this client's request ids begin. */
  private final long range;

  /** The agent's lines for this client, until the reader thread of its connection takes them. */
  private final BlockingQueue<ByteBuffer> inbox = new LinkedBlockingQueue<>();

  /** The holds, waits and watches that have not ended, by the id of the request that began them. */
  private final Map<Long, Cleanup> cleanups = new ConcurrentHashMap<>();

  /**
   * The cleanup requests without a response, plus one until all have been sent. The extra one lets
   * the stream end also if there is nothing to clean up.
   */
  private final AtomicInteger pendingCleanups = new AtomicInteger(1);

  /** Responses from this id on belong to the cleanup, and are not passed on to the connection. */
  private volatile long firstCleanupId = Long.MAX_VALUE;

  private volatile @Nullable String label;

  /** Guards {@code isClosed}, so that no request reaches the agent after the cleanup has begun. */
  private final Object lock = new Object();

  private boolean isClosed;

  /** The rest of the line that is being read. Only the connection's reader thread uses it. */
  private ByteBuffer unread = END;

  MemoryTransport(MemoryAgent agent, long range) {
    this.agent = agent;
    this.range = range;
  }

  @Override
  public int read(byte[] buffer, int offset) {
    while (!unread.hasRemaining()) {
      try {
        unread = inbox.take();
      } catch (InterruptedException stray) {
        continue;
      }
      if (!unread.hasRemaining()) {
        inbox.add(END); // so that a later read ends too
        return -1;
      }
    }

    int count = Math.min(unread.remaining(), buffer.length - offset);
    unread.get(buffer, offset, count);
    return count;
  }

  @Override
  public void write(byte[] bytes, int length) {
    synchronized (lock) {
      if (!isClosed) {
        new String(bytes, 0, length, UTF_8).lines().forEach(this::forward);
      }
    }
  }

  private void forward(String line) {
    Message request = Json.parse(line);
    long id = request.number("id");
    String action = request.text("do", "");

    switch (action) {
      case "hello" -> {
        label = request.text("label");
        // The shared agent has had its one hello, so each client gets a copy of that response.
        var _ =
            agent.greeting.thenAccept(greeting -> deliver(Protocol.greetingWithId(greeting, id)));
        return;
      }
      case "acquire", "resume", "watch" ->
          cleanups.put(
              id, request.has("lock_delay_ms") ? Cleanup.EXPIRE_IF_GRANTED : Cleanup.RELEASE);
      case "release", "detach" -> cleanups.remove(request.number("hold"));
      default -> {}
    }

    // The shared hello has no label, so each acquire carries this client's.
    String own = label;
    if (own != null && action.equals("acquire") && !request.has("label")) {
      agent.write(Protocol.lineWithLabel(line, own));
    } else {
      agent.write(line);
    }
  }

  /** Receives a message for this client, on the thread that reads the shared agent's output. */
  void onMessage(String line, Message message) {
    long id = message.number("id");
    if (id >= firstCleanupId) {
      finishCleanup();
      return;
    }

    if (message.isError() || message.has("busy")) {
      cleanups.remove(id);
    } else if (message.has("token")) {
      // A grant with a lock delay changes its entry to EXPIRE, and any other grant leaves it alone.
      // An acquire has the delay in its request, so its entry is EXPIRE_IF_GRANTED. A resume learns
      // the delay only from this response, so its entry is still RELEASE.
      Cleanup stateOfWait =
          message.number("lock_delay_ms") > 0 ? Cleanup.RELEASE : Cleanup.EXPIRE_IF_GRANTED;
      cleanups.replace(id, stateOfWait, Cleanup.EXPIRE);
    }

    deliver(line);
  }

  private void deliver(String line) {
    inbox.add(ByteBuffer.wrap((line + "\n").getBytes(UTF_8)));
  }

  void onEnd() {
    agent.forget(range);
    inbox.add(END);
  }

  @Override
  public void onClientClosed() {
    agent.noteClosed(this);
  }

  @Override
  public void close() {
    synchronized (lock) {
      boolean wasClosed = isClosed;
      isClosed = true;
      // The last client needs no cleanup: the agent then frees all locks and exits.
      if (!wasClosed && !agent.leave(this)) {
        cleanUp();
      }
    }
  }

  private void cleanUp() {
    Map<Long, Cleanup> left = Map.copyOf(cleanups);
    // The connection counts its ids up from the start of the range, so those at its end are unused.
    long id = MemoryAgent.lastIdOf(range) - left.size();
    pendingCleanups.addAndGet(left.size());
    firstCleanupId = id;

    for (Map.Entry<Long, Cleanup> each : left.entrySet()) {
      long hold = each.getKey();
      String request =
          each.getValue() == Cleanup.EXPIRE ? Protocol.expire(hold) : Protocol.release(hold);
      agent.write(Protocol.line(id++, request));
    }

    finishCleanup();
  }

  private void finishCleanup() {
    if (pendingCleanups.decrementAndGet() == 0) {
      onEnd();
    }
  }

  @Override
  public void kill() {
    agent.process.kill();
  }

  @Override
  public String describeEnd() {
    return agent.process.describeEnd();
  }
}
