package dev.leasehold.testkit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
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

  /** Deletes all locks, as a failover to a lagging replica does. */
  public void flush() {
    send("FLUSHALL");
  }

  /** Returns the raw response to an inline command. */
  public String send(String command) {
    try (Socket socket = new Socket("127.0.0.1", port)) {
      socket.getOutputStream().write((command + "\r\nQUIT\r\n").getBytes(UTF_8));
      return new String(socket.getInputStream().readAllBytes(), UTF_8);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Override
  public void close() {
    process.destroyForcibly().onExit().join();
  }
}
