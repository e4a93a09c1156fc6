package dev.leasehold.bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.leasehold.Leasehold;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import org.redisson.Redisson;
import org.redisson.config.Config;

/**
 * A JVM that locks and unlocks on command, with the default settings of both libraries. It reads
 * lines of {@code CONTENDER URL THREADS SHARED MILLIS}, and responds to each with cycles per
 * second.
 */
final class Worker {
  private final ExecutorService pool = Executors.newCachedThreadPool();
  private final Map<String, Function<String, Lock>> clients = new HashMap<>();

  public static void main(String[] args) throws Exception {
    Worker worker = new Worker();
    BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    try {
      for (String line; (line = commands.readLine()) != null; ) {
        System.out.println(worker.run(line.split(" ", -1)));
      }
    } catch (Exception failure) {
      System.err.println("the worker failed: " + failure);
    }

    // Redisson's threads would keep the JVM alive.
    System.exit(0);
  }

  private double run(String[] command) throws Exception {
    Function<String, Lock> client =
        clients.computeIfAbsent(command[0] + command[1], key -> connect(command[0], command[1]));
    boolean shared = Boolean.parseBoolean(command[3]);
    long start = System.nanoTime();
    long end = start + Long.parseLong(command[4]) * 1_000_000;
    List<Callable<Long>> loops = new ArrayList<>();
    for (int i = 0; i < Integer.parseInt(command[2]); i++) {
      Lock lock = client.apply(shared ? "shared" : ProcessHandle.current().pid() + ":" + i);
      loops.add(() -> cyclesUntil(end, lock));
    }

    long cycles = 0;
    for (Future<Long> loop : pool.invokeAll(loops)) {
      cycles += loop.get();
    }

    return cycles * 1e9 / (end - start);
  }

  /** Counts only the cycles that complete in time, so that a straggler distorts nothing. */
  private static long cyclesUntil(long end, Lock lock) {
    for (long cycles = 0; ; cycles++) {
      lock.lock();
      try {
        // The critical section is empty.
      } finally {
        lock.unlock();
      }
      if (System.nanoTime() - end > 0) {
        return cycles;
      }
    }
  }

  private static Function<String, Lock> connect(String contender, String url) {
    if (contender.equals("leasehold")) {
      return Leasehold.connect(url)::getLock;
    }
    Config config = new Config();
    config.useSingleServer().setAddress(url);
    return Redisson.create(config)::getLock;
  }
}
