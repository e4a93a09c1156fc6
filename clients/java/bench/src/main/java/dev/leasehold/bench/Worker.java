package dev.leasehold.bench;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.leasehold.LeaseSemaphore;
import dev.leasehold.Leasehold;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import org.redisson.Redisson;
import org.redisson.api.RSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Takes locks with Leasehold or Redisson for {@code cargo xtask bench}, with the default settings
 * of both. The protocol is described in crates/leasehold-bench/src/comparisons/workers.rs.
 */
final class Worker {
  private static final String READ_LOCK = "readers";
  private static final String SEMAPHORE_PREFIX = "permits:";

  private final ExecutorService pool = Executors.newCachedThreadPool();
  private final Map<String, Function<String, Locker>> clients = new HashMap<>();
  private final long holdMicros;
  private final Optional<String> replicaUrl;

  /** Any kind of lock. Closing the result releases it. */
  private interface Locker {
    AutoCloseable acquire() throws InterruptedException;
  }

  private Worker(long holdMicros, Optional<String> replicaUrl) {
    this.holdMicros = holdMicros;
    this.replicaUrl = replicaUrl;
  }

  public static void main(String[] args) throws Exception {
    System.out.println("Redisson " + Redisson.class.getPackage().getImplementationVersion());

    Optional<String> replicaUrl = args.length > 2 ? Optional.of(args[2]) : Optional.empty();
    Worker worker = new Worker(Long.parseLong(args[0]), replicaUrl);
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
    Function<String, Locker> client =
        clients.computeIfAbsent(command[0] + command[1], key -> connect(command[0], command[1]));
    long end = System.nanoTime() + Long.parseLong(command[2]) * 1_000_000;
    List<Callable<List<List<Long>>>> loops = new ArrayList<>();
    for (int i = 3; i < command.length; i++) {
      Locker lock = client.apply(command[i]);
      loops.add(() -> cycleUntil(end, lock));
    }

    List<List<List<Long>>> callers = new ArrayList<>();
    for (Future<List<List<Long>>> loop : pool.invokeAll(loops)) {
      callers.add(loop.get());
    }

    // Lists of numbers print as JSON.
    return callers.toString();
  }

  private List<List<Long>> cycleUntil(long end, Locker lock) throws Exception {
    List<List<Long>> holds = new ArrayList<>();
    for (long requested = System.nanoTime(); end - requested > 0; requested = System.nanoTime()) {
      AutoCloseable held = lock.acquire();
      try {
        long granted = System.nanoTime();
        TimeUnit.MICROSECONDS.sleep(holdMicros);
        holds.add(List.of(requested, granted, System.nanoTime()));
      } finally {
        held.close();
      }
    }
    return holds;
  }

  private Function<String, Locker> connect(String contender, String url) {
    if (contender.equals("leasehold")) {
      Leasehold client = Leasehold.connect(url);
      return name -> leaseholdLock(client, name);
    }
    Config config = new Config();
    if (replicaUrl.isPresent()) {
      // The URL's options are Leasehold's.
      String primaryUrl = url.substring(0, url.indexOf('?'));
      config.useMasterSlaveServers().setMasterAddress(primaryUrl).addSlaveAddress(replicaUrl.get());
    } else {
      config.useSingleServer().setAddress(url);
    }
    RedissonClient client = Redisson.create(config);
    return name -> redissonLock(client, name);
  }

  private static Locker leaseholdLock(Leasehold client, String name) {
    if (name.startsWith(SEMAPHORE_PREFIX)) {
      LeaseSemaphore semaphore = client.getSemaphore(name, permitsOf(name));
      return () -> {
        semaphore.acquire();
        return semaphore::release;
      };
    }
    if (name.equals(READ_LOCK)) {
      return lockerOf(client.getReadWriteLock(name).readLock());
    }
    return lockerOf(client.getLock(name));
  }

  private static Locker redissonLock(RedissonClient client, String name) {
    if (name.startsWith(SEMAPHORE_PREFIX)) {
      RSemaphore semaphore = client.getSemaphore(name);
      semaphore.trySetPermits(permitsOf(name));
      return () -> {
        semaphore.acquire();
        return semaphore::release;
      };
    }
    if (name.equals(READ_LOCK)) {
      return lockerOf(client.getReadWriteLock(name).readLock());
    }
    return lockerOf(client.getLock(name));
  }

  private static int permitsOf(String name) {
    return Integer.parseInt(name.substring(SEMAPHORE_PREFIX.length()));
  }

  private static Locker lockerOf(Lock lock) {
    return () -> {
      lock.lock();
      return lock::unlock;
    };
  }
}
