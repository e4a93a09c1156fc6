package dev.leasehold;

import static java.nio.file.StandardOpenOption.READ;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousFileChannel;
import java.nio.file.AccessDeniedException;
import java.nio.file.FileSystemException;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.Locale;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.locks.LockSupport;

/**
 * The named pipe of an agent that is already running on Windows.
 *
 * <p>The channel is asynchronous, because a pending read would otherwise block every write, and an
 * interrupted thread would close it.
 */
final class NamedPipeTransport implements Transport {
  private static final String PREFIX = "\\\\.\\pipe\\";

  private final Path path;
  private final AsynchronousFileChannel channel;

  NamedPipeTransport(Path path) throws IOException {
    this.path = path;
    // Requests must never be written into an ordinary file.
    if (!path.toString().toLowerCase(Locale.ROOT).startsWith(PREFIX)) {
      throw new IOException(path + " is not a named pipe, such as " + PREFIX + "leasehold");
    }
    channel = open(path);
  }

  private static AsynchronousFileChannel open(Path path) throws IOException {
    for (int attempt = 0; ; attempt++) {
      try {
        return AsynchronousFileChannel.open(path, READ, WRITE);
      } catch (NoSuchFileException e) {
        throw new IOException("no agent at " + path, e);
      } catch (AccessDeniedException e) {
        throw new IOException("this user may not use the agent at " + path, e);
      } catch (FileSystemException e) {
        // The pipe is busy while the agent accepts another client. That error has no exception
        // class of its own, so retry any other failure, for about a second.
        if (attempt == 200) {
          throw new IOException("no agent at " + path + ": " + e.getReason(), e);
        }
        LockSupport.parkNanos(5 * Clock.MILLISECOND);
      }
    }
  }

  @Override
  public int read(byte[] buffer, int offset) {
    try {
      return await(channel.read(ByteBuffer.wrap(buffer, offset, buffer.length - offset), 0));
    } catch (IOException e) {
      return -1; // Windows reports the end of a pipe as an error
    }
  }

  @Override
  public void write(byte[] bytes, int length) throws IOException {
    ByteBuffer rest = ByteBuffer.wrap(bytes, 0, length);
    while (rest.hasRemaining()) {
      await(channel.write(rest, 0));
    }
  }

  @Override
  public void close() {
    try {
      channel.close();
    } catch (IOException e) {
      // The handle is closed in any case.
    }
  }

  @Override
  public String describeEnd() {
    return "the agent at " + path + " closed the connection";
  }

  /** Waits without regard to interrupts, and keeps them for the caller. */
  private static int await(Future<Integer> transfer) throws IOException {
    boolean isInterrupted = false;
    try {
      while (true) {
        try {
          return transfer.get();
        } catch (InterruptedException e) {
          isInterrupted = true;
        } catch (ExecutionException e) {
          throw new IOException(e.getCause());
        }
      }
    } finally {
      if (isInterrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }
}
