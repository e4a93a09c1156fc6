package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;

/** A child process whose output a test reads line by line. Closing it kills it. */
final class Child implements AutoCloseable {
  final Process process;

  private final BlockingQueue<Optional<String>> lines = new LinkedBlockingQueue<>();
  private final List<String> output = new CopyOnWriteArrayList<>();

  Child(ProcessBuilder command) throws IOException {
    process = command.redirectErrorStream(true).start();
    Threads.daemon("test-output", this::read).start();
  }

  /** Returns the command for a JVM with the client and the tests in its class path. */
  static ProcessBuilder java(String... arguments) {
    List<String> command =
        new ArrayList<>(
            List.of(
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC"));
    command.addAll(List.of(arguments));
    ProcessBuilder builder = new ProcessBuilder(command);
    builder.environment().keySet().removeIf(name -> name.startsWith("LEASEHOLD_"));
    builder.environment().put("LEASEHOLD_PROGRAM", Fixture.PROGRAM.toString());
    builder
        .environment()
        .put("CLASSPATH", classesOf(Leasehold.class) + ":" + classesOf(Child.class));
    return builder;
  }

  static Path classesOf(Class<?> type) {
    return Path.of(
        java.net.URI.create(type.getProtectionDomain().getCodeSource().getLocation().toString()));
  }

  /** Sends a signal to a process, or with a negative id to a process group. */
  static void signal(String name, long pid) throws Exception {
    assertThat(new ProcessBuilder("bash", "-c", "kill -" + name + " -- " + pid).start().waitFor())
        .isZero();
  }

  void signal(String name) throws Exception {
    signal(name, process.pid());
  }

  private void read() {
    try (BufferedReader reader = process.inputReader(UTF_8)) {
      for (String line; (line = reader.readLine()) != null; ) {
        output.add(line);
        lines.add(Optional.of(line));
      }
    } catch (IOException e) {
      output.add(e.toString());
    }
    lines.add(Optional.empty());
  }

  /** Skips to the next line that contains {@code text}. Returns nothing if the output ends. */
  Optional<String> find(String text) throws InterruptedException {
    while (true) {
      Optional<String> line = lines.poll(3 * Fixture.LIMIT, SECONDS);
      assertThat(line).as("a line with \"%s\" in %s", text, output).isNotNull();
      if (line.isEmpty() || line.get().contains(text)) {
        return line;
      }
    }
  }

  String expect(String text) throws InterruptedException {
    return find(text)
        .orElseThrow(
            () -> new AssertionError("no \"" + text + "\" in:\n" + String.join("\n", output)));
  }

  void sendLine() throws IOException {
    process.getOutputStream().write('\n');
    process.getOutputStream().flush();
  }

  @Override
  public void close() {
    process.destroyForcibly().onExit().join();
  }
}
