package dev.leasehold;

import java.lang.System.Logger.Level;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/** Background threads, and the log. No thread keeps the JVM from exiting. */
final class Threads {
  /** Runs the user's callbacks. It grows, so that a blocked callback delays no other. */
  private static final Executor CALLBACKS =
      Executors.newCachedThreadPool(work -> daemon("callback", work));

  private Threads() {}

  static Thread daemon(String name, Runnable work) {
    Thread thread = new Thread(null, work, "leasehold-" + name, 0, false);
    thread.setDaemon(true);
    return thread;
  }

  static void execute(Runnable callback) {
    CALLBACKS.execute(() -> guarded(callback));
  }

  static void schedule(long delay, Runnable callback) {
    CompletableFuture.delayedExecutor(delay, TimeUnit.NANOSECONDS, Threads::execute)
        .execute(callback);
  }

  /** Runs the user's code, whose exception must not disturb a lock. */
  static void guarded(Runnable callback) {
    try {
      callback.run();
    } catch (RuntimeException e) {
      log().log(Level.ERROR, "a callback of Leasehold threw an exception", e);
    }
  }

  /** Waits without regard to interrupts, and throws a failure with the caller's stack trace. */
  static <T> T join(CompletableFuture<T> future) {
    try {
      return future.join();
    } catch (CompletionException e) {
      throw unwrap(e);
    }
  }

  static RuntimeException unwrap(Exception wrapper) {
    if (wrapper.getCause() instanceof RuntimeException cause) {
      cause.fillInStackTrace();
      return cause;
    }
    return new IllegalStateException(wrapper);
  }

  static void warn(String message) {
    execute(() -> log().log(Level.WARNING, message));
  }

  private static System.Logger log() {
    return System.getLogger("dev.leasehold");
  }
}
