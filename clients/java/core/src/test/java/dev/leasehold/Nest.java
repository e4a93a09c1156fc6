package dev.leasehold;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Function;

/** The program behind the {@link Driver}'s command {@code nest}, which waits inside a hold. */
final class Nest {
  static final String WAYS =
      """
      {"withLock":"certain","virtual_thread":"certain","LeaseLock":"certain",\
      "handle":"likely","LeaseSemaphore":"likely","withLockAsync":"likely",\
      "async_in_withLock":"likely","child_thread":"unrelated"}\
      """;

  private final Leasehold locks;
  private final Message outer;

  /** Completes with the step by which another thread ends the outer hold. */
  private final CompletableFuture<Runnable> held = new CompletableFuture<>();

  private final CompletableFuture<Message> inner = new CompletableFuture<>();
  private final CompletableFuture<Object> finished = new CompletableFuture<>();

  Nest(Leasehold locks, Message outer) {
    this.locks = locks;
    this.outer = outer;
  }

  /** Returns a future that completes once the outer lock is held. */
  CompletableFuture<?> start() {
    boolean isVirtual = outer.text("way").equals("virtual_thread");
    Thread.Builder thread = isVirtual ? Thread.ofVirtual() : Thread.ofPlatform().daemon();
    finished.whenComplete((_, error) -> {
      if (error != null) {
        held.completeExceptionally(error);
      }
    });
    thread.start(() -> complete(finished, this::run));
    return held;
  }

  /** Returns a future that completes once the inner wait is over, and both locks are released. */
  CompletableFuture<?> enter(Message command) {
    inner.complete(command);
    return finished;
  }

  CompletableFuture<?> release() {
    return held.thenAccept(Runnable::run);
  }

  private Object run() throws Exception {
    return switch (outer.text("way")) {
      case "withLock", "virtual_thread" ->
          withLock(outer, hold -> withLock(awaitEnter(hold::release), _ -> true));
      case "LeaseLock" -> inLeaseLock();
      case "handle" -> inHandle();
      case "LeaseSemaphore" -> inSemaphore();
      case "withLockAsync" -> withLockAsync(outer, this::enterAsync).join();
      case "async_in_withLock" -> withLock(outer, hold -> enterAsync(hold).join());
      case "child_thread" -> withLock(outer, _ -> startChild()).join();
      default -> throw new IllegalArgumentException("unknown way in " + outer);
    };
  }

  private Message awaitEnter(Runnable release) {
    held.complete(release);
    return inner.join();
  }

  private Object inLeaseLock() throws Exception {
    LeaseLock lock = locks.getLock(outer.text("name"), options(outer));
    lock.lock();
    try {
      return withLock(awaitEnter(lock.currentHold().orElseThrow()::release), _ -> true);
    } finally {
      lock.unlock();
    }
  }

  private Object inHandle() throws Exception {
    try (Hold hold = locks.acquire(outer.text("name"), options(outer))) {
      return withLock(awaitEnter(hold::release), _ -> true);
    }
  }

  private Object inSemaphore() throws Exception {
    LeaseSemaphore first = locks.getSemaphore(outer.text("name"), 1, options(outer));
    first.acquire();
    CompletableFuture<Boolean> ended = new CompletableFuture<>();
    Runnable releaseOnce =
        () -> {
          if (ended.complete(true)) {
            first.release();
          }
        };

    try {
      Message command = awaitEnter(releaseOnce);
      LeaseSemaphore second = locks.getSemaphore(command.text("name"), 1, options(command));
      second.acquire();
      second.release();
      return true;
    } finally {
      releaseOnce.run();
    }
  }

  private CompletableFuture<Boolean> enterAsync(Hold hold) {
    return withLockAsync(awaitEnter(hold::release), _ -> CompletableFuture.completedFuture(true));
  }

  /**
   * Returns when the child has ended, or at the command {@code release}, which leaves it waiting.
   */
  private CompletableFuture<Object> startChild() {
    CompletableFuture<Object> child = new CompletableFuture<>();
    CompletableFuture<Object> leave = new CompletableFuture<>();
    Message command = awaitEnter(() -> leave.complete(true));

    Thread.startVirtualThread(() -> {
      complete(child, () -> withLock(command, _ -> true));
      leave.complete(true);
    });
    leave.join();
    return child;
  }

  private <T> T withLock(Message command, HoldFunction<T, Exception> work) throws Exception {
    String name = command.text("name");
    LockOptions options = options(command);
    return switch (command.text("kind", "mutex")) {
      case "pool" ->
          locks.getPool(name, command.list("members", String.class), options).withLock(work);
      case "set" -> withSet(command, work);
      default -> locks.withLock(name, options, work);
    };
  }

  /** A set has no blocking scoped form, so the outer one is a multi-lock. */
  private <T> T withSet(Message command, HoldFunction<T, Exception> work) throws Exception {
    if (held.isDone()) {
      try (Hold hold = locks.acquireAll(command.list("names", String.class), options(command))) {
        return work.apply(hold);
      }
    }

    LeaseLock[] members =
        command.list("names", String.class).stream()
            .map(name -> locks.getLock(name, options(command)))
            .toArray(LeaseLock[]::new);
    LeaseLock all = locks.getMultiLock(members);
    all.lock();
    try {
      return work.apply(members[0].currentHold().orElseThrow());
    } finally {
      all.unlock();
    }
  }

  private CompletableFuture<Boolean> withLockAsync(
      Message command, Function<Hold, CompletableFuture<Boolean>> work) {
    return locks.withLockAsync(command.text("name"), options(command), work);
  }

  private static LockOptions options(Message command) {
    LockOptions options = Driver.options(command);
    return switch (command.text("kind", "mutex")) {
      case "read" -> options.read();
      case "write" -> options.write();
      case "semaphore" -> options.permits(1, (int) command.number("capacity"));
      default -> options;
    };
  }

  private static void complete(CompletableFuture<Object> future, Callable<Object> work) {
    try {
      future.complete(work.call());
    } catch (CompletionException e) {
      future.completeExceptionally(e.getCause());
    } catch (Exception e) {
      future.completeExceptionally(e);
    }
  }
}
