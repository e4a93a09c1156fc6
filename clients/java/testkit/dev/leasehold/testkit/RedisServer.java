package dev.leasehold.testkit;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/** A Redis server on loopback, from the PATH. */
public record RedisServer(Process process, int port) implements AutoCloseable {
  public static RedisServer start(String... options) throws IOException {
    int port = Ports.freePort();
    List<String> command = new ArrayList<>(List.of("redis-server", "--bind", "127.0.0.1"));
    command.addAll(List.of("--port", String.valueOf(port), "--save", ""));
    command.addAll(List.of(options));

    Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
    if (process.inputReader().lines().noneMatch(line -> line.contains("Ready to accept"))) {
      throw new IOException("server did not start: " + command);
    }
    return new RedisServer(process, port);
  }

  public String url() {
    return "redis://127.0.0.1:" + port;
  }

  @Override
  public void close() {
    process.destroyForcibly().onExit().join();
  }
}
