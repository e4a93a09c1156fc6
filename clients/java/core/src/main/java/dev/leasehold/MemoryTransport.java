package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;
import org.jspecify.annotations.Nullable;

/** One client's share of the pipes to a {@link MemoryAgent}. It acts as a connection of its own. */
final class MemoryTransport implements Transport {
  private static final ByteBuffer END = ByteBuffer.allocate(0);

  /** What the end of this connection must do about a hold, a wait or a watch. */
  private enum Cleanup {
    RELEASE,
    /** A wait with a lock delay. */
    EXPIRE_IF_GRANTED,
    /** A release would skip the lock delay. */
    EXPIRE
  }

  private final MemoryAgent agent;
  private final long range;
  private final BlockingQueue<ByteBuffer> inbox = new LinkedBlockingQueue<>();
  private final Map<Long, Cleanup> open = new ConcurrentHashMap<>();
  private final AtomicInteger openCleanups = new AtomicInteger(1);
  private volatile long firstCleanupId = Long.MAX_VALUE;
  private volatile @Nullable String label;

  /** Keeps a request from following the cleanup. */
  private final ReentrantLock lock = new ReentrantLock();

  private boolean isClosed;

  /** Only the reader thread uses it. */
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
        inbox.add(END);
        return -1;
      }
    }

    int count = Math.min(unread.remaining(), buffer.length - offset);
    unread.get(buffer, offset, count);
    return count;
  }

  @Override
  public void write(byte[] bytes, int length) {
    lock.lock();
    try {
      if (!isClosed) {
        new String(bytes, 0, length, UTF_8).lines().forEach(this::forward);
      }
    } finally {
      lock.unlock();
    }
  }

  private void forward(String line) {
    Message request = Json.parse(line);
    long id = request.number("id");
    String action = request.text("do", "");

    switch (action) {
      case "hello" -> {
        label = request.text("label");
        var unused = agent.greeting.thenAccept(it -> deliver(Protocol.greetingWithId(it, id)));
        return;
      }
      case "acquire", "resume", "watch" ->
          open.put(id, request.has("lock_delay_ms") ? Cleanup.EXPIRE_IF_GRANTED : Cleanup.RELEASE);
      case "release", "detach" -> open.remove(request.number("hold"));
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

  void onMessage(String line, Message message) {
    long id = message.number("id");
    if (id >= firstCleanupId) {
      finishCleanup();
      return;
    }

    if (message.isError() || message.has("busy")) {
      open.remove(id);
    } else if (message.has("token")) {
      // The lock delay of a resumed hold is known only from its response.
      Cleanup before =
          message.number("lock_delay_ms") > 0 ? Cleanup.RELEASE : Cleanup.EXPIRE_IF_GRANTED;
      open.replace(id, before, Cleanup.EXPIRE);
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
  public void close() {
    lock.lock();
    try {
      boolean wasClosed = isClosed;
      isClosed = true;
      if (!wasClosed && !agent.leave()) {
        cleanUp();
      }
    } finally {
      lock.unlock();
    }
  }

  private void cleanUp() {
    Map<Long, Cleanup> left = Map.copyOf(open);
    long id = MemoryAgent.lastIdOf(range) - left.size();
    openCleanups.addAndGet(left.size());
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
    if (openCleanups.decrementAndGet() == 0) {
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
