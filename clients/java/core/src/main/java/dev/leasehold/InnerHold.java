package dev.leasehold;

import dev.leasehold.ThreadHolds.ThreadHold;
import java.util.concurrent.CompletableFuture;

/**
 * The hold as a thread sees it after re-entering a lock. It equals the hold, but cannot release it
 * for an outer level.
 *
 * <p>Its release does not count as an {@code unlock()}. The caller's own {@code unlock()} usually
 * follows, and would then end the outer level.
 */
final class InnerHold extends ForwardingHold {
  private final ThreadHold entry;
  private final Background background;

  InnerHold(ThreadHold entry, Background background) {
    super(entry.hold);
    this.entry = entry;
    this.background = background;
  }

  @Override
  public void release() {
    if (entry.isOutermost(this)) {
      hold.release();
    } else {
      keepHeld();
    }
  }

  @Override
  public CompletableFuture<Void> releaseAsync() {
    return entry.isOutermost(this)
        ? hold.releaseAsync()
        : CompletableFuture.runAsync(this::keepHeld, Runnable::run);
  }

  /** Reports a loss, as every release does. */
  private void keepHeld() {
    if (hold.confirm()) {
      background.warn(
          "\"%s\" was re-entered, so it stays locked after release() until the last unlock()"
              .formatted(name()));
      return;
    }

    LockLostException loss = hold.lossException();
    if (loss.reason() != LossReason.RELEASED) {
      throw loss;
    }
  }

  @Override
  public void letExpire() {
    if (entry.isOutermost(this)) {
      hold.letExpire();
    } else {
      hold.letExpireOnRelease();
    }
  }
}
