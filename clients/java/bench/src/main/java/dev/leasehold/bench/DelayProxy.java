package dev.leasehold.bench;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;

/** A TCP proxy on loopback that delays each reply, without limiting how many are in flight. */
final class DelayProxy implements AutoCloseable {
  private static final InetAddress LOOPBACK = InetAddress.getLoopbackAddress();

  private final ServerSocket listener = new ServerSocket(0, 512, LOOPBACK);
  private final BlockingQueue<Reply> replies = new LinkedBlockingQueue<>();
  private final long delayNanos;

  DelayProxy(int serverPort, Duration delay) throws IOException {
    delayNanos = delay.toNanos();
    start(() -> accept(serverPort));
    start(this::deliverReplies);
  }

  int port() {
    return listener.getLocalPort();
  }

  @Override
  public void close() throws IOException {
    listener.close();
  }

  private void accept(int serverPort) throws IOException {
    while (true) {
      Socket client = listener.accept();
      Socket server = new Socket(LOOPBACK, serverPort);
      client.setTcpNoDelay(true);
      server.setTcpNoDelay(true);
      start(() -> forwardRequests(client, server));
      start(() -> queueReplies(server, client));
    }
  }

  private static void forwardRequests(Socket client, Socket server) throws IOException {
    try (client;
        server) {
      client.getInputStream().transferTo(server.getOutputStream());
    }
  }

  private void queueReplies(Socket server, Socket client) throws IOException {
    byte[] buffer = new byte[1 << 16];
    for (int count; (count = server.getInputStream().read(buffer)) > 0; ) {
      replies.add(new Reply(client, Arrays.copyOf(buffer, count), System.nanoTime() + delayNanos));
    }
  }

  private void deliverReplies() throws InterruptedException {
    while (true) {
      Reply reply = replies.take();
      for (long left; (left = reply.due - System.nanoTime()) > 0; ) {
        LockSupport.parkNanos(left);
      }
      try {
        reply.client.getOutputStream().write(reply.bytes);
      } catch (IOException closed) {
        // This client is gone; the others still get their replies.
      }
    }
  }

  private static void start(Task task) {
    Runnable untilClosed =
        () -> {
          try {
            task.run();
          } catch (IOException | InterruptedException closed) {
            // Each task runs until its socket is closed.
          }
        };
    Thread thread = new Thread(untilClosed, "delay-proxy");
    thread.setDaemon(true);
    thread.start();
  }

  private interface Task {
    void run() throws IOException, InterruptedException;
  }

  private static final class Reply {
    final Socket client;
    final byte[] bytes;
    final long due;

    Reply(Socket client, byte[] bytes, long due) {
      this.client = client;
      this.bytes = bytes;
      this.due = due;
    }
  }
}
