package dev.leasehold;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;

/** A thread that repeats a step until it or its client is closed, and pauses after errors. */
abstract class BackgroundLoop implements Election.Registration {
  private static final long RETRY_DELAY_MILLIS = 1000;

  final Client client;
  final String name;

  private final Thread thread;
  private final CompletableFuture<Boolean> finished = new CompletableFuture<>();
  private volatile boolean isClosed;

  BackgroundLoop(Client client, String name) {
    this.client = client;
    this.name = name;
    this.thread = client.background.newThread("election", this::run);
  }

  /** Must wait only in ways that an interrupt ends. */
  abstract void step() throws InterruptedException;

  final BackgroundLoop start() {
    thread.start();
    return this;
  }

  /** Runs a listener, which may swallow the interrupt of {@link #close}. */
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

  /** Returns a future that completes when the loop has ended, or at once on its own thread. */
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
          // The loop's condition decides.
        } catch (VirtualMachineError e) {
          client.abort(e);
          LockSupport.parkNanos(RETRY_DELAY_MILLIS * Clock.MILLISECOND);
        }
      }
    } finally {
      client.loops.remove(this);
      finished.complete(true);
    }
  }

  /** Returns the message of the step's error, so that an outage is logged once. */
  private String stepOrPause(String lastError) throws InterruptedException {
    try {
      step();
      return "";
    } catch (LeaseholdException | IllegalStateException e) {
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
