package dev.leasehold;

import java.io.IOException;
import java.net.BindException;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.nio.file.Path;
import java.util.concurrent.locks.LockSupport;

/**
 * The Unix socket of an agent that is already running.
 *
 * <p>The channel is non-blocking, because an interrupted thread would close a blocking one.
 */
final class SocketTransport implements Transport {
  private final Path path;
  private final SocketChannel channel;
  private final Selector readable;

  SocketTransport(Path path) throws IOException {
    this.path = path;
    channel = SocketChannel.open(StandardProtocolFamily.UNIX);
    try {
      channel.configureBlocking(false);
      if (!channel.connect(UnixDomainSocketAddress.of(path)) && !channel.finishConnect()) {
        throw new IOException("it accepts no connection");
      }
      readable = Selector.open();
      channel.register(readable, SelectionKey.OP_READ);
    } catch (BindException e) {
      // This is how the JDK reports EACCES.
      channel.close();
      throw new IOException(
          "this user may not use the agent at "
              + path
              + " ("
              + e.getMessage()
              + "): add this user to the socket's group and start the agent with --mode 660,"
              + " or use --mode 666; the socket's directory must be accessible too",
          e);
    } catch (IOException e) {
      channel.close();
      throw new IOException("no agent at " + path + ": " + e.getMessage(), e);
    }
  }

  @Override
  public int read(byte[] buffer, int offset) throws IOException {
    try {
      Thread.interrupted(); // a stray interrupt would end every select at once
      readable.select(key -> {});
      int count = channel.read(ByteBuffer.wrap(buffer, offset, buffer.length - offset));
      if (count < 0) {
        kill();
      }
      return count;
    } catch (IOException e) {
      kill();
      throw e;
    }
  }

  @Override
  public void write(byte[] bytes, int length) throws IOException {
    ByteBuffer rest = ByteBuffer.wrap(bytes, 0, length);
    while (rest.hasRemaining()) {
      if (channel.write(rest) == 0) {
        LockSupport.parkNanos(Clock.MILLISECOND);
      }
    }
  }

  @Override
  public void close() {
    try {
      channel.shutdownOutput();
    } catch (IOException e) {
      // The connection has ended already.
    }
  }

  @Override
  public void kill() {
    close(); // first, since it ends the connection even if the heap is full
    try {
      channel.close();
      readable.close();
    } catch (IOException e) {
      // The descriptors are closed in any case.
    }
  }

  @Override
  public String describeEnd() {
    return "the agent at " + path + " closed the connection";
  }
}
