package dev.leasehold;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.testkit.RedisServer;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterEach;

/** What most tests need: a unique lock name, clients, and ways to wait. */
abstract class Fixture {
  /** The seconds after which a wait fails. It is generous, since the machine may be slow. */
  static final long LIMIT = 60;

  /** For a lease that a test must both keep and outlast. It survives a stall of 2 s. */
  static final Duration SHORT_LEASE = Duration.ofSeconds(5);

  static final Path PROGRAM = program();
  static final Path REPOSITORY = Path.of("../../..").toAbsolutePath().normalize();
  static final LockOptions DEFAULTS = LockOptions.defaults();

  final String name = UUID.randomUUID().toString();

  private final List<AutoCloseable> resources = new CopyOnWriteArrayList<>();

  private static Path program() {
    String path = System.getenv("LEASEHOLD_PROGRAM");
    assertThat(path).as("LEASEHOLD_PROGRAM, the absolute path of the binary").isNotBlank();
    return Path.of(path);
  }

  @AfterEach
  void closeResources() throws Exception {
    for (int i = resources.size() - 1; i >= 0; i--) {
      // A closed client would keep its agent for the holds that the test has left.
      if (resources.get(i) instanceof Leasehold locks) {
        locks.client.holds().forEach(AgentHold::cancel);
      }
      resources.get(i).close();
    }
  }

  <T extends AutoCloseable> T closing(T resource) {
    resources.add(resource);
    return resource;
  }

  /** Returns a new client of the shared server, with an agent of its own. */
  Leasehold client() throws Exception {
    Leasehold client = client(RedisServer.shared().url());

    // A non-blocking acquire allows only 2 s for connecting.
    client.ping(Duration.ofSeconds(LIMIT));
    return client;
  }

  Leasehold client(String url) {
    return closing(Leasehold.builder().url(url).noFallback().program(PROGRAM).build());
  }

  /** Returns a client that starts a shell script in place of the binary. */
  Leasehold scriptedClient(Path script, String commands) throws Exception {
    String text = "#!/bin/sh\n" + commands;

    // If this JVM wrote the file, a process that another test is starting could inherit it while it
    // is open for writing, and Linux would refuse to execute it.
    String write = "printf %s \"$1\" > \"$0\" && chmod +x \"$0\"";
    Process writer = new ProcessBuilder("sh", "-c", write, script.toString(), text).start();
    assertThat(writer.waitFor()).isZero();

    return closing(Leasehold.builder().url(RedisServer.shared().url()).program(script).build());
  }

  Child start(ProcessBuilder command) throws IOException {
    return closing(new Child(command));
  }

  /** Runs code on a new thread. */
  static <T> Future<T> spawn(Callable<T> work) {
    FutureTask<T> task = new FutureTask<>(work);
    Threads.daemon("test", task).start();
    return task;
  }

  static <T> T result(Future<T> future) throws Exception {
    return future.get(LIMIT, SECONDS);
  }

  static <T> T onOtherThread(Callable<T> work) throws Exception {
    return result(spawn(work));
  }

  static void until(Callable<Boolean> condition) throws Exception {
    long end = System.nanoTime() + SECONDS.toNanos(LIMIT);
    while (!condition.call()) {
      assertThat(end - System.nanoTime()).as("the time left to wait").isPositive();
      Thread.sleep(20);
    }
  }

  static CompletableFuture<LockLostException> lossOf(Hold hold) {
    CompletableFuture<LockLostException> loss = new CompletableFuture<>();
    hold.onLost(loss::complete);
    return loss;
  }

  void untilWaiters(Leasehold client, int count) throws Exception {
    until(() -> client.inspect(name).waiters().size() == count);
  }
}
