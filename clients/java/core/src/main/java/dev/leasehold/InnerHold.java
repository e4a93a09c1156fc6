package dev.leasehold;

import dev.leasehold.ThreadHolds.ThreadHold;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * The hold as a thread sees it after re-entering a lock. It equals the hold, but cannot release it
 * for an outer level.
 *
 * <p>Its release does not count as an {@code unlock()}. The caller's own {@code unlock()} usually
 * follows, and would then end the outer level.
 */
final class InnerHold implements Hold {
  private final ThreadHold entry;
  private final AgentHold hold;
  private final Background background;

  InnerHold(ThreadHold entry, Background background) {
    this.entry = entry;
    this.hold = entry.hold;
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

  @Override
  public void letExpireOnRelease() {
    hold.letExpireOnRelease();
  }

  /** The hold itself rejects this while its thread has more than one level. */
  @Override
  public String detach(Duration ttl) {
    return hold.detach(ttl);
  }

  @Override
  public String name() {
    return hold.name();
  }

  @Override
  public long token() {
    return hold.token();
  }

  @Override
  public Map<String, Long> tokens() {
    return hold.tokens();
  }

  @Override
  public Map<String, Fence> fences() {
    return hold.fences();
  }

  @Override
  public boolean isHeld() {
    return hold.isHeld();
  }

  @Override
  public Duration remaining() {
    return hold.remaining();
  }

  @Override
  public void check() {
    hold.check();
  }

  @Override
  public void onLost(Consumer<? super LockLostException> callback) {
    hold.onLost(callback);
  }

  @Override
  public void extend(Duration lease) {
    hold.extend(lease);
  }

  @Override
  public void setMinHold(Duration minHold) {
    hold.setMinHold(minHold);
  }

  AgentHold shared() {
    return hold;
  }

  @Override
  public boolean equals(@Nullable Object other) {
    return hold.equals(other);
  }

  @Override
  public int hashCode() {
    return hold.hashCode();
  }

  @Override
  public String toString() {
    return hold.toString();
  }
}
