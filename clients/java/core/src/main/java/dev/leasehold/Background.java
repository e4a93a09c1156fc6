package dev.leasehold;

import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.lang.System.Logger.Level;
import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.DelayQueue;
import java.util.concurrent.Delayed;
import java.util.concurrent.Executor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/**
 * The threads of one client. They end with it, so that none pins the application's class loader.
 *
 * <p>Tasks run in a pool that grows, so that a blocked callback delays no other. A timer thread
 * passes delayed tasks to that pool. While the JVM cannot start a thread, the timer thread runs the
 * tasks itself.
 */
final class Background {
  private static final class Task implements Delayed {
    /**
     * An instant of {@link System#nanoTime}. Unlike the client's {@code Clock}, that may not count
     * a suspend, which is harmless here: no task watches the deadline of a hold.
     */
    final long due;

    final Runnable work;

    Task(long due, Runnable work) {
      this.due = due;
      this.work = work;
    }

    @Override
    public long getDelay(TimeUnit unit) {
      return unit.convert(due - System.nanoTime(), NANOSECONDS);
    }

    @Override
    public int compareTo(Delayed other) {
      return Long.signum(due - ((Task) other).due);
    }
  }

  private final @Nullable Executor callbackExecutor;
  private final @Nullable ClassLoader loader = Thread.currentThread().getContextClassLoader();

  /**
   * The threads for which {@code join} waits. The set is weak, so that it keeps no ended thread.
   */
  private final Set<Thread> threads =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  private final ThreadPoolExecutor pool =
      new ThreadPoolExecutor(
          0,
          Integer.MAX_VALUE,
          60,
          SECONDS,
          new SynchronousQueue<>(),
          work -> newThread("callback", work));
  private final DelayQueue<Task> tasks = new DelayQueue<>();
  private volatile boolean isStarted;
  private volatile boolean isClosed;

  Background(@Nullable Executor callbackExecutor) {
    this.callbackExecutor = callbackExecutor;
  }

  /** Starts the timer thread, unless it runs. Calls must not overlap. */
  void start() {
    if (!isStarted) {
      newThread("timer", this::runTimer).start();
      isStarted = true;
    }
  }

  Thread newThread(String name, Runnable work) {
    Thread thread = Threads.daemon(name, work);
    thread.setContextClassLoader(loader);
    threads.add(thread);
    return thread;
  }

  void execute(Runnable work) {
    if (!tryPool(work)) {
      schedule(0, work);
    }
  }

  /** Runs the work after {@code delay} nanoseconds, or at once when the client is closed. */
  void schedule(long delay, Runnable work) {
    Task task = new Task(System.nanoTime() + delay, work);
    tasks.add(task);
    // The timer thread of a closed client may have exited. If so, it will not dispatch this task.
    if (isClosed && tasks.remove(task)) {
      dispatch(work);
    }
  }

  /** Runs user code on the callback executor, or on a background thread. */
  void executeCallback(Runnable callback) {
    // Go through the pool, since the user's executor may run the callback on the calling thread.
    // That may be the thread that reads the agent's responses, which must never block.
    execute(() -> runCallback(callback));
  }

  /** Like {@link #executeCallback}, for a caller that is a thread of the pool. */
  void runCallback(Runnable callback) {
    if (callbackExecutor != null) {
      try {
        callbackExecutor.execute(() -> Threads.guarded(callback));
        return;
      } catch (RuntimeException | OutOfMemoryError rejected) {
        // The callback may release a lock or report a loss, so it must not be dropped. It runs on
        // this thread instead.
      }
    }
    callback.run();
  }

  void warn(String message) {
    execute(() -> Threads.log().log(Level.WARNING, message));
  }

  /**
   * Runs all scheduled tasks now, even those that are not due. They include retries and timeouts
   * that callers wait for, so they cannot be dropped, and waiting for them would keep the timer
   * thread alive. From here on, a thread of the pool ends with its task.
   */
  void close() {
    isClosed = true;
    pool.setKeepAliveTime(1, NANOSECONDS);
    tasks.add(new Task(System.nanoTime(), () -> {})); // wakes the timer thread
  }

  /**
   * Waits at most {@code timeout} nanoseconds for the other threads of a closed client. A servlet
   * container reports threads that outlive their application as leaks.
   */
  void join(long timeout) {
    long until = Clock.now() + timeout;
    try {
      for (Thread thread : threads.toArray(new Thread[0])) {
        if (thread != Thread.currentThread()) {
          NANOSECONDS.timedJoin(thread, until - Clock.now());
        }
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  private void runTimer() {
    while (!isClosed || !tasks.isEmpty()) {
      try {
        boolean isDraining = isClosed;
        // After close(), use peek(), since take() would wait until the task is due.
        Task task = isDraining ? tasks.peek() : tasks.take();
        if (task != null && (!isDraining || tasks.remove(task))) {
          dispatch(task.work);
        }
      } catch (Throwable e) {
        // Even take() can throw an OutOfMemoryError. This thread must survive that, so back off.
        LockSupport.parkNanos(100 * Clock.MILLISECOND);
      }
    }
  }

  private void dispatch(Runnable work) {
    if (!tryPool(work)) {
      Threads.guarded(work);
    }
  }

  private boolean tryPool(Runnable work) {
    try {
      pool.execute(() -> Threads.guarded(work));
      return true;
    } catch (OutOfMemoryError noThread) {
      return false;
    }
  }
}
