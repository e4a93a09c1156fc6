package dev.leasehold;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;

/**
 * The thread behind an election's {@code campaign} ({@code Candidacy}) or {@code watch} ({@code
 * LeaderWatch}). It repeats the subclass's step until this registration or its client is closed.
 * After an error such as an outage, it pauses and tries again.
 *
 * <p>Closing sets a flag and interrupts the thread. The interrupt only ends the current wait; the
 * flag ends the loop.
 */
abstract class BackgroundLoop implements Election.Registration {
  private static final long RETRY_DELAY_MILLIS = 1000;

  final Client client;

  /** The name of the election. */
  final String name;

  private final Thread thread;
  private final CompletableFuture<Boolean> finished = new CompletableFuture<>();
  private volatile boolean isClosed;

  BackgroundLoop(Client client, String name) {
    this.client = client;
    this.name = name;
    this.thread = client.background.newThread("election", this::run);
  }

  /**
   * Runs one term, or one watch on one connection. Every wait in it must be interruptible, or
   * closing would block.
   */
  abstract void step() throws InterruptedException;

  final BackgroundLoop start() {
    thread.start();
    return this;
  }

  /**
   * Runs the user's listener. The listener may clear the interrupt of {@link #close}, so the
   * interrupt is set again afterwards: otherwise the step's next wait would not end.
   */
  final void call(Runnable listener) {
    Threads.guarded(listener);
    if (isClosed) {
      thread.interrupt();
    }
  }

  @Override
  public final void close() {
    stop().join();
  }

  /**
   * Stops the loop, and returns a future that completes when it has ended. A listener that closes
   * its own registration gets a completed future, since its thread would wait for itself.
   */
  final CompletableFuture<Boolean> stop() {
    if (!isClosed) {
      isClosed = true;
      thread.interrupt();
    }
    return Thread.currentThread() == thread ? CompletableFuture.completedFuture(true) : finished;
  }

  private void run() {
    String lastError = "";
    try {
      // Register before checking the client, so that its close cannot miss this loop.
      client.loops.add(this);
      while (!isClosed && !client.isClosed()) {
        try {
          lastError = stepOrPause(lastError);
        } catch (InterruptedException e) {
          // If the interrupt came from stop(), the loop's condition is now false. Any other
          // interrupt only starts the next step.
        } catch (VirtualMachineError e) {
          // The step may have left a hold that no code will release, so the connection must end.
          client.abort(e);
          LockSupport.parkNanos(RETRY_DELAY_MILLIS * Clock.MILLISECOND);
        }
      }
    } finally {
      client.loops.remove(this);
      finished.complete(true);
    }
  }

  /**
   * Runs one step, and pauses if it fails. Returns the error's message, or "" after a success. The
   * caller passes that back in, so that an error that repeats is logged only once.
   */
  private String stepOrPause(String lastError) throws InterruptedException {
    try {
      step();
      return "";
    } catch (LeaseholdException | IllegalStateException e) {
      // A closed client throws IllegalStateException, which needs neither a warning nor a pause.
      String error = String.valueOf(e.getMessage());
      if (!client.isClosed()) {
        if (!error.equals(lastError)) {
          client.background.warn("the election \"" + name + "\" will try again: " + error);
        }
        Thread.sleep(RETRY_DELAY_MILLIS);
      }
      return error;
    }
  }
}
