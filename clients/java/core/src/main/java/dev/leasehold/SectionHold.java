package dev.leasehold;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * The handle of one acquire of a mutex that a transaction may keep. It ends with its first release,
 * since the hold may then serve another acquire.
 */
final class SectionHold extends ForwardingHold {
  private final AtomicBoolean hasEnded = new AtomicBoolean();

  SectionHold(AgentHold hold) {
    super(hold);
  }

  @Override
  public void release() {
    if (!hasEnded.getAndSet(true)) {
      hold.release();
    }
  }

  @Override
  public CompletableFuture<Void> releaseAsync() {
    return hasEnded.getAndSet(true) ? CompletableFuture.completedFuture(null) : hold.releaseAsync();
  }

  @Override
  public void letExpire() {
    check();
    hold.letExpire();
    hasEnded.set(true);
  }

  @Override
  public void letExpireOnRelease() {
    check();
    hold.letExpireOnRelease();
  }

  @Override
  public void extend(Duration lease) {
    check();
    hold.extend(lease);
  }

  @Override
  public void setMinHold(Duration minHold) {
    check();
    hold.setMinHold(minHold);
  }

  @Override
  public String detach(Duration ttl) {
    check();
    return hold.detach(ttl);
  }

  @Override
  public boolean isHeld() {
    return !hasEnded.get() && hold.isHeld();
  }

  @Override
  public Duration remaining() {
    return hasEnded.get() ? Duration.ZERO : hold.remaining();
  }

  @Override
  public void check() {
    hold.check();

    if (hasEnded.get()) {
      throw hold.lossException();
    }
  }
}
