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
 * Takes locks with Leasehold or Redisson for {@code cargo xtask bench}, with the default settings
 * of both. The protocol is described in crates/leasehold-bench/src/comparisons/workers.rs.
 */
final class Worker {
  private final ExecutorService pool = Executors.newCachedThreadPool();
  private final Map<String, Function<String, Lock>> clients = new HashMap<>();

  public static void main(String[] args) throws Exception {
    System.out.println("Redisson " + Redisson.class.getPackage().getImplementationVersion());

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

  private String run(String[] command) throws Exception {
    Function<String, Lock> client =
        clients.computeIfAbsent(command[0] + command[1], key -> connect(command[0], command[1]));
    long end = System.nanoTime() + Long.parseLong(command[2]) * 1_000_000;
    List<Callable<List<List<Long>>>> loops = new ArrayList<>();
    for (int i = 3; i < command.length; i++) {
      Lock lock = client.apply(command[i]);
      loops.add(() -> cycleUntil(end, lock));
    }

    List<List<List<Long>>> callers = new ArrayList<>();
    for (Future<List<List<Long>>> loop : pool.invokeAll(loops)) {
      callers.add(loop.get());
    }

    // Lists of numbers print as JSON.
    return callers.toString();
  }

  private static List<List<Long>> cycleUntil(long end, Lock lock) {
    List<List<Long>> holds = new ArrayList<>();
    for (long requested = System.nanoTime(); end - requested > 0; requested = System.nanoTime()) {
      lock.lock();
      try {
        holds.add(List.of(requested, System.nanoTime(), System.nanoTime()));
      } finally {
        lock.unlock();
      }
    }
    return holds;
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
