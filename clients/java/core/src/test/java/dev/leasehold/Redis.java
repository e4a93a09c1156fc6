package dev.leasehold;

import dev.leasehold.testkit.Ports;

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
    Redis server = new Redis(Ports.freePort());
    server.process.expect("Ready to accept");
    return server;
  }

  String url() {
    return "redis://127.0.0.1:" + port;
  }

  @Override
  public void close() {
    process.close();
  }
}
