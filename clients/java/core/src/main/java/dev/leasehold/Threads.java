package dev.leasehold;

import java.lang.System.Logger.Level;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Starts threads, runs user code and waits for futures. All threads are daemons. */
final class Threads {
  private Threads() {}

  static Thread daemon(String name, Runnable work) {
    Thread thread = new Thread(null, work, "leasehold-" + name, 0, false);
    thread.setDaemon(true);
    return thread;
  }

  /** Runs the user's code, whose failure must not disturb a lock. */
  static void guarded(Runnable callback) {
    try {
      callback.run();
    } catch (Throwable e) {
      try {
        log().log(Level.ERROR, "a callback of Leasehold threw an exception", e);
      } catch (Throwable unlogged) {
        // Logging fails too if the heap is full.
      }
    }
  }

  /**
   * Waits at most {@code timeout} nanoseconds regardless of interrupts, and returns whether the
   * future is done. {@code orTimeout} would start a thread of the JDK that pins this class loader
   * for ever.
   */
  static boolean await(CompletableFuture<?> future, long timeout) {
    long began = System.nanoTime();
    boolean isInterrupted = false;
    while (true) {
      try {
        future.get(timeout - (System.nanoTime() - began), TimeUnit.NANOSECONDS);
        break;
      } catch (InterruptedException e) {
        isInterrupted = true;
      } catch (ExecutionException | TimeoutException e) {
        break;
      }
    }

    if (isInterrupted) {
      Thread.currentThread().interrupt();
    }

    return future.isDone();
  }

  /** Returns the cause, with the caller's stack trace. */
  static RuntimeException unwrap(Exception wrapper) {
    if (wrapper.getCause() instanceof RuntimeException cause) {
      cause.fillInStackTrace();
      return cause;
    }
    return new IllegalStateException(wrapper);
  }

  static System.Logger log() {
    return System.getLogger("dev.leasehold");
  }
}
