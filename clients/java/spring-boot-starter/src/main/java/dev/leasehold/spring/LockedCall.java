package dev.leasehold.spring;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import dev.leasehold.Hold;
import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.LockBusyException;
import dev.leasehold.LockLostException;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;
import org.springframework.util.ReflectionUtils;

/** One call of a {@link Locked} method. */
final class LockedCall {
  private static final Log LOG = LogFactory.getLog(Locked.class);

  private final Leasehold locks;
  private final LockedMethod method;
  private final MethodInvocation call;
  private final String name;

  LockedCall(Leasehold locks, LockedMethod method, MethodInvocation call) {
    this.locks = locks;
    this.method = method;
    this.call = call;
    this.name = method.name.evaluate(call.getThis(), call.getArguments());
  }

  @Nullable Object run() throws Throwable {
    LeaseLock lock = locks.getLock(name, method.options);
    // Code that calls lock() itself often skips the unlock after a loss, and a pooled thread then
    // keeps that hold for ever. If it does unlock, it learns of the loss there.
    Optional<Hold> outer =
        CurrentLock.holds().stream()
            .filter(hold -> hold.name().equals(name))
            .findAny()
            .or(() -> lock.isHeldByCurrentThread() ? lock.currentHold() : Optional.empty());
    if (outer.isPresent()) {
      return reenter(lock, outer.get());
    }
    return method.returnsFuture ? holdUntilComplete() : holdUntilReturn(lock);
  }

  private @Nullable Object reenter(LeaseLock lock, Hold outer) throws Throwable {
    // Acquiring anew after a loss would hide the gap from this method.
    outer.check();
    if (method.returnsFuture) {
      throw new IllegalStateException(
          "this thread holds \"%s\", and might release it before the future of %s completes"
              .formatted(name, call.getMethod().getName()));
    }
    // An outer @Locked method outlives this call, but code that called lock() itself may not
    // outlive this call's transaction.
    return CurrentLock.holds().contains(outer)
        ? CurrentLock.proceed(call, outer)
        : holdUntilReturn(lock);
  }

  private @Nullable Object holdUntilReturn(LeaseLock lock) throws Throwable {
    long timeout = NANOSECONDS.convert(method.timeout);
    Optional<Hold> hold =
        await(() -> lock.tryLock(timeout, NANOSECONDS) ? lock.currentHold() : Optional.empty());
    if (hold.isEmpty()) {
      return skipOrThrow();
    }
    // A loss becomes a suppressed exception if the method throws one of its own.
    try (AutoCloseable release = () -> leave(lock, hold.get())) {
      return CurrentLock.proceed(call, hold.get());
    }
  }

  /** Releases the lock, but not before the caller's transaction has completed. */
  private static void leave(LeaseLock lock, Hold hold) {
    if (TransactionGuard.isActive()) {
      TransactionGuard.register(List.of(hold), () -> unlock(lock));
      hold.check();
    } else {
      unlock(lock);
    }
  }

  private static void unlock(LeaseLock lock) {
    try {
      lock.unlock();
    } catch (IllegalMonitorStateException e) {
      throw e.getCause() instanceof LockLostException loss ? loss : e;
    }
  }

  @SuppressWarnings("FutureReturnValueIgnored") // the proxy returns the future to the caller
  private @Nullable Object holdUntilComplete() throws Throwable {
    Optional<Hold> hold = await(() -> locks.tryAcquire(name, method.options));
    if (hold.isEmpty()) {
      return skipOrThrow();
    }
    Supplier<CompletableFuture<Void>> release = releaseAfterTransaction(hold.get());
    Object result;
    try {
      result = CurrentLock.proceed(call, hold.get());
    } catch (Throwable failure) {
      var unused = release.get();
      throw failure;
    }
    if (result instanceof CompletionStage<?> work) {
      return completeAfterRelease(work, release);
    }
    var unused = release.get();
    return null;
  }

  /** The future of the release does not wait for a transaction, whose thread may wait for it. */
  private static Supplier<CompletableFuture<Void>> releaseAfterTransaction(Hold hold) {
    if (!TransactionGuard.isActive()) {
      return hold::releaseAsync;
    }
    CompletableFuture<Boolean> transaction = new CompletableFuture<>();
    TransactionGuard.register(List.of(hold), () -> transaction.complete(true));
    return () -> {
      if (transaction.isDone()) {
        return hold.releaseAsync();
      }
      CompletableFuture<Void> checked = CompletableFuture.runAsync(hold::check, Runnable::run);
      var unused = transaction.thenCompose(done -> hold.releaseAsync());
      return checked;
    };
  }

  /** Returns a new future, so that a caller who cancels it cannot release the lock too early. */
  private static <T> CompletableFuture<T> completeAfterRelease(
      CompletionStage<T> work, Supplier<CompletableFuture<Void>> release) {
    CompletableFuture<T> result = new CompletableFuture<>();
    work.whenComplete(
        (value, failure) -> {
          var unused =
              release
                  .get()
                  .whenComplete(
                      (released, loss) -> {
                        if (failure == null && loss == null) {
                          result.complete(value);
                        } else {
                          result.completeExceptionally(failure != null ? failure : loss);
                        }
                      });
        });
    return result;
  }

  private Optional<Hold> await(Attempt attempt) throws InterruptedException {
    try {
      return attempt.acquire();
    } catch (InterruptedException e) {
      if (ReflectionUtils.declaresException(call.getMethod(), InterruptedException.class)) {
        throw e;
      }
      Thread.currentThread().interrupt();
      CancellationException cancelled =
          new CancellationException("interrupted while waiting for the lock \"" + name + "\"");
      cancelled.initCause(e);
      throw cancelled;
    }
  }

  private @Nullable Object skipOrThrow() {
    String busy =
        "the lock \"%s\" is held by another owner, and was not free within %s ms"
            .formatted(name, method.timeout.toMillis());
    if (!method.skipsIfBusy) {
      throw new LockBusyException(busy);
    }
    LOG.debug("skipping " + call.getMethod().getName() + ": " + busy);
    return null;
  }

  private interface Attempt {
    Optional<Hold> acquire() throws InterruptedException;
  }
}
