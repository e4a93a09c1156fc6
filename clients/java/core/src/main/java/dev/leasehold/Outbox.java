package dev.leasehold;

import java.io.IOException;
import java.util.Arrays;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;
import org.jspecify.annotations.Nullable;

/**
 * The requests on their way to the agent. Adding one never blocks, even if the agent is frozen.
 *
 * <p>The caller writes its request itself if the pipe certainly has room, which saves a thread
 * switch. Otherwise the writer thread does, together with all others that have queued up.
 */
final class Outbox {
  /** Every pipe holds this much, so a write within the limit cannot block. */
  private static final int MAX_UNREAD_BYTES = 4096;

  /** This lock is explicit, since {@link #flush} releases it inside its caller's section. */
  private final ReentrantLock lock = new ReentrantLock();

  private final Condition hasWork = lock.newCondition();
  private @Nullable Transport transport;

  /** The requests that are not written yet, in its first {@code length} bytes. */
  private byte[] queued = new byte[MAX_UNREAD_BYTES];

  private byte[] spare = new byte[MAX_UNREAD_BYTES];
  private int length;

  /**
   * How many bytes were ever added. The lock guards this and all other fields that are not
   * volatile.
   */
  private long added;

  private boolean isWriting;
  private boolean isClosed;

  /** How many bytes the agent has certainly read. Only the reader thread changes it. */
  private volatile long acknowledged;

  /** Queues a request, and stores its position in the stream in {@code call}. */
  void add(byte[] line, Connection.Call call) {
    lock.lock();
    try {
      if (length + line.length > queued.length) {
        queued = Arrays.copyOf(queued, 2 * (length + line.length));
      }
      System.arraycopy(line, 0, queued, length, line.length);
      length += line.length;
      added += line.length;
      call.position = added;

      // The caller writes only while the pipe has room, so that it never blocks.
      if (!isWriting && added - acknowledged <= MAX_UNREAD_BYTES) {
        flush();
      }
      if (!isWriting && length > 0) {
        hasWork.signal();
      }
    } finally {
      lock.unlock();
    }
  }

  /** Notes a response. The agent reads in order, so it has read all earlier requests too. */
  void acknowledge(Connection.Call call) {
    acknowledged = Math.max(acknowledged, call.position);
  }

  /** The body of the writer thread. */
  void run(Transport opened) {
    lock.lock();
    try {
      transport = opened;
      while (!isClosed) {
        if (isWriting || length == 0) {
          hasWork.awaitUninterruptibly();
        } else {
          flush();
        }
      }
    } finally {
      lock.unlock();
    }
  }

  void close() {
    lock.lock();
    try {
      isClosed = true;
      hasWork.signal();
    } finally {
      lock.unlock();
    }
  }

  /** Writes what is queued. The lock is released meanwhile, so that others can queue. */
  private void flush() {
    Transport target = transport;
    if (target == null) {
      return;
    }

    // Swap the buffers, so that other threads can add requests during the write.
    byte[] bytes = queued;
    int count = length;
    queued = spare;
    spare = bytes;
    length = 0;

    isWriting = true;
    lock.unlock();
    try {
      target.write(bytes, count);
    } catch (IOException e) {
      // The reader thread ends the connection, after it has read the agent's last messages.
      target.close();
    } finally {
      lock.lock();
      isWriting = false;
    }
  }
}
