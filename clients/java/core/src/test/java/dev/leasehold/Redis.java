package dev.leasehold;

import java.net.InetAddress;
import java.net.ServerSocket;

/** A Redis server on loopback, from the PATH. */
final class Redis implements AutoCloseable {
  private static Redis shared;

  final int port;
  final Child process;

  private Redis(int port) throws Exception {
    this.port = port;
    process =
        new Child(
            new ProcessBuilder(
                "redis-server", "--port", "" + port, "--bind", "127.0.0.1", "--save", ""));
  }

  /** Returns the server for tests that do it no harm. */
  static synchronized Redis shared() throws Exception {
    if (shared == null) {
      shared = start();
      Runtime.getRuntime().addShutdownHook(new Thread(shared::close));
    }
    return shared;
  }

  static Redis start() throws Exception {
    // Another process may take the port before the server does.
    for (int attempt = 0; attempt < 5; attempt++) {
      int port;
      try (ServerSocket free = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
        port = free.getLocalPort();
      }
      Redis server = new Redis(port);
      if (server.process.find("Ready to accept").isPresent()) {
        return server;
      }
    }
    throw new AssertionError("redis-server did not start");
  }

  String url() {
    return "redis://127.0.0.1:" + port;
  }

  @Override
  public void close() {
    process.close();
  }
}
