package dev.leasehold;

import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * Runs the work of {@code withLockAsync}: it waits for the lock, starts the work, and releases the
 * lock when the work's stage completes.
 *
 * <p>The user gets only {@code result}. Cancelling that ends a wait, but the release does not
 * depend on it, so the user can neither skip the release nor cause it while the work still runs.
 */
@SuppressWarnings("FutureReturnValueIgnored") // each dependent stage reports through `result`
final class AsyncScope<T extends @Nullable Object> {
  private final Function<? super Hold, ? extends CompletionStage<T>> work;
  private final CompletableFuture<T> result = new CompletableFuture<>();

  AsyncScope(Function<? super Hold, ? extends CompletionStage<T>> work) {
    this.work = Objects.requireNonNull(work);
  }

  CompletableFuture<T> start(Acquisition wait) {
    CompletableFuture<AgentHold> granted = new CompletableFuture<>();
    granted.whenComplete((hold, error) -> {
      if (error == null) {
        run(hold);
      } else {
        result.completeExceptionally(error);
      }
    });
    result.whenComplete((value, error) -> granted.cancel(false));
    wait.async(granted, hold -> hold.orElseThrow(wait::busy));
    return result;
  }

  private void run(AgentHold hold) {
    if (result.isDone()) {
      hold.releaseUnused();
      return;
    }

    try {
      // The thread belongs to a pool, so only the waits that the work itself begins block the hold.
      Ownership ownership = Ownership.likely(Clock.now());
      hold.context().setOwnership(ownership);

      CompletionStage<T> stage;
      try (Report.Scope scope = hold.context().enterScope()) {
        hold.check(); // the callback executor or a listener may have been slow
        stage = work.apply(hold);
      } finally {
        hold.context().setOwnership(ownership.endingAt(Clock.now()));
      }
      Objects.requireNonNull(stage, "the function returned null instead of a stage")
          .whenComplete((value, failure) -> release(hold, value, failure));
    } catch (Throwable failure) {
      release(hold, null, failure);
    }
  }

  private void release(AgentHold hold, @Nullable T value, @Nullable Throwable failure) {
    hold.releaseAsync().whenComplete((released, loss) -> complete(value, failure, loss));
  }

  private void complete(@Nullable T value, @Nullable Throwable failure, @Nullable Throwable loss) {
    if (failure != null) {
      if (loss != null) {
        causeOf(failure).addSuppressed(causeOf(loss));
      }
      result.completeExceptionally(causeOf(failure));
    } else if (loss != null) {
      result.completeExceptionally(causeOf(loss));
    } else {
      result.complete(value);
    }
  }

  private static Throwable causeOf(Throwable error) {
    Throwable cause = error.getCause();
    return error instanceof CompletionException && cause != null ? cause : error;
  }
}
