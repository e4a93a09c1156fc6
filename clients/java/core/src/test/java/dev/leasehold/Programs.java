package dev.leasehold;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;

/** What tests run in a JVM of its own: {@code Programs SCENARIO URL NAME}. */
public final class Programs {
  public static void main(String[] args) throws Exception {
    Leasehold locks = Leasehold.connect(args[1]);
    LeaseLock lock = locks.getLock(args[2]);
    switch (args[0]) {
      case "hold" -> hold(lock);
      case "job" -> job(locks, lock);
      case "die" -> {
        new Thread(lock::lock, "careless").start();
        System.in.read();
      }
      case "virtual" -> countOnVirtualThreads(lock);
      case "count" -> count(lock, Path.of(args[3]));
      case "clients" -> {
        for (int i = 0; i < 3; i++) {
          Leasehold.connect(args[1] + "store" + i).getLock(args[2]).lock(); // one agent per store
        }
        System.out.println("connected");
        System.in.read();
      }
      default -> throw new IllegalArgumentException(args[0]);
    }
  }

  private static void hold(LeaseLock lock) throws IOException {
    lock.lock();
    Hold hold = lock.currentHold().orElseThrow();
    System.out.println("held for " + hold.remaining().toMillis());
    System.in.read();
    try {
      hold.check();
      lock.unlock();
      System.out.println("outcome released");
    } catch (LockLostException e) {
      System.out.println("outcome lost " + e.time().toEpochMilli());
    }
  }

  private static void job(Leasehold locks, LeaseLock lock) throws Exception {
    lock.lock();
    CompletableFuture<Boolean> done = new CompletableFuture<>();
    Runtime.getRuntime()
        .addShutdownHook(
            new Thread(() -> {
              locks.closeWhenIdle();
              System.out.println("shutting down");
              done.join();
            }));
    System.out.println("held");
    System.in.read();
    System.out.println(lock.isHeldByCurrentThread() ? "still held" : "lost");
    done.complete(true);
  }

  private static void countOnVirtualThreads(LeaseLock lock) throws Exception {
    ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor();
    CountDownLatch started = new CountDownLatch(1000);
    AtomicInteger count = new AtomicInteger();
    Callable<Object> task =
        () -> {
          started.countDown();
          lock.lock();
          int before = count.get();
          started.await(); // this never returns if a waiter pins the only carrier
          Thread.yield();
          count.set(before + 1);
          lock.unlock();
          return null;
        };
    for (Future<Object> done : threads.invokeAll(Collections.nCopies(1000, task))) {
      done.get();
    }
    System.out.println("counted " + count);
  }

  /** Increments the number in a file on four threads, until a file named "stop" is beside it. */
  private static void count(LeaseLock lock, Path file) throws Exception {
    Callable<Integer> task =
        () -> {
          int count = 0;
          for (; !Files.exists(file.resolveSibling("stop")); count++) {
            lock.lock();
            Files.writeString(file, Long.parseLong(Files.readString(file).strip()) + 1 + "");
            lock.unlock();
          }
          return count;
        };
    ExecutorService threads = Executors.newCachedThreadPool();
    int total = 0;
    for (Future<Integer> count : threads.invokeAll(Collections.nCopies(4, task))) {
      total += count.get();
    }
    threads.shutdown();
    System.out.println("counted " + total);
  }
}
