package dev.leasehold.testkit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;

/** A Redis server on loopback, from the PATH. All Java tests start theirs here. */
public record RedisServer(Process process, int port) implements AutoCloseable {
  private static @Nullable RedisServer shared;

  /** Returns the server for tests that do it no harm. It stops with the JVM. */
  public static synchronized RedisServer shared() throws IOException {
    if (shared == null) {
      shared = start();
      Runtime.getRuntime().addShutdownHook(new Thread(shared::close));
    }
    return shared;
  }

  /** Starts a server on a free port, and waits until it accepts connections. */
  public static RedisServer start(String... options) throws IOException {
    return startOn(Ports.freePort(), options);
  }

  /** Starts a server on a port that the caller has reserved with {@link Ports#freePort}. */
  public static RedisServer startOn(int port, String... options) throws IOException {
    List<String> arguments = new ArrayList<>(List.of("--save", ""));
    arguments.addAll(List.of(options));
    return launch(arguments, port, "Ready to accept");
  }

  /** Starts a Sentinel on a free port. Its configuration file must name a primary to monitor. */
  public static RedisServer startSentinel(Path configuration) throws IOException {
    return launch(List.of(configuration.toString(), "--sentinel"), Ports.freePort(), "+monitor");
  }

  private static RedisServer launch(List<String> arguments, int port, String readyMessage)
      throws IOException {
    List<String> command = new ArrayList<>(List.of("redis-server"));
    command.addAll(arguments);
    command.addAll(List.of("--bind", "127.0.0.1", "--port", String.valueOf(port)));

    Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
    if (process.inputReader().lines().noneMatch(line -> line.contains(readyMessage))) {
      throw new IOException("server did not start: " + command);
    }
    return new RedisServer(process, port);
  }

  public String url() {
    return "redis://127.0.0.1:" + port;
  }

  /** Deletes all locks. Their holders restore them, unless their URL has {@code recovery=off}. */
  public void flush() {
    send("FLUSHALL");
  }

  /** Sends a signal, such as {@code STOP} or {@code CONT}. */
  public void signal(String name) throws IOException, InterruptedException {
    String command = "kill -" + name + " " + process.pid();
    if (new ProcessBuilder("sh", "-c", command).start().waitFor() != 0) {
      throw new IOException("`" + command + "` failed");
    }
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
