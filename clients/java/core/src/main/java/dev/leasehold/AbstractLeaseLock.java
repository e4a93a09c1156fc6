package dev.leasehold;

import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;

/**
 * The base of {@code SingleLock} and {@code MultiLock}. It turns each variant of {@code lock} and
 * {@code tryLock} into one call of {@code enter}.
 */
abstract class AbstractLeaseLock implements LeaseLock {
  /**
   * How to lock. The spans are in nanoseconds, or {@link Clock#NEVER}.
   *
   * @param maxHold 0 stands for the one in the lock's options
   * @param throwsIfBusy whether a busy lock gives a {@link LockBusyException} instead of false
   */
  record Terms(long timeout, long maxHold, boolean isInterruptible, boolean throwsIfBusy) {
    Terms withTimeout(long left) {
      return new Terms(left, maxHold, isInterruptible, throwsIfBusy);
    }
  }

  /** Acquires or re-enters the lock for this thread. Returns false if it stayed busy. */
  abstract boolean enter(Terms terms) throws InterruptedException;

  @Override
  public final void lock() {
    lock(0, TimeUnit.SECONDS);
  }

  @Override
  public final void lock(long leaseTime, TimeUnit unit) {
    enterUninterruptibly(Clock.NEVER, nanos(leaseTime, unit));
  }

  @Override
  public final void lockInterruptibly() throws InterruptedException {
    lockInterruptibly(0, TimeUnit.SECONDS);
  }

  @Override
  public final void lockInterruptibly(long leaseTime, TimeUnit unit) throws InterruptedException {
    enterInterruptibly(Clock.NEVER, nanos(leaseTime, unit), false);
  }

  @Override
  public final boolean tryLock() {
    return enterUninterruptibly(0, 0);
  }

  @Override
  public final boolean tryLock(long waitTime, TimeUnit unit) throws InterruptedException {
    return tryLock(waitTime, 0, unit);
  }

  @Override
  public final boolean tryLock(long waitTime, long leaseTime, TimeUnit unit)
      throws InterruptedException {
    return enterInterruptibly(nanos(waitTime, unit), nanos(leaseTime, unit), false);
  }

  @Override
  public final void lockWithin(Duration waitTime) throws InterruptedException {
    enterInterruptibly(waitTime.isNegative() ? 0 : Clock.nanos(waitTime), 0, true);
  }

  @Override
  public final Condition newCondition() {
    throw new UnsupportedOperationException("a distributed lock has no conditions");
  }

  @Override
  public final long getToken() {
    return requireHold(this).token();
  }

  static Hold requireHold(LeaseLock lock) {
    return lock.currentHold()
        .orElseThrow(() ->
            new IllegalMonitorStateException(
                "this thread has not locked \"" + lock.getName() + "\""));
  }

  private boolean enterInterruptibly(long timeout, long maxHold, boolean throwsIfBusy)
      throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    return enter(new Terms(timeout, maxHold, true, throwsIfBusy));
  }

  private boolean enterUninterruptibly(long timeout, long maxHold) {
    try {
      return enter(new Terms(timeout, maxHold, false, false));
    } catch (InterruptedException e) {
      throw new AssertionError(e);
    }
  }

  private static long nanos(long span, TimeUnit unit) {
    return Math.max(unit.toNanos(span), 0);
  }

  @Override
  public String toString() {
    return "LeaseLock[" + getName() + "]";
  }
}
