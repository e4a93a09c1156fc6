package dev.leasehold.migration;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import dev.leasehold.LeaseLock;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.redisson.api.RLock;

/**
 * A {@link MigrationLock} whose old lock is Redisson's, with the methods that take a lease.
 *
 * <p>A <em>lease</em> here is a limit on the whole hold. Redisson's lock is acquired first, so its
 * lease already runs during the wait for Leasehold's. It must not end while this thread still
 * counts as the holder, so it is made longer by the wait time and a margin.
 */
public final class RedissonMigrationLock extends MigrationLock {
  /** How long one attempt of an unlimited wait lasts, and so how much Redisson's lease grows. */
  private static final long ATTEMPT_MILLIS = 10_000;

  /** Covers a grant that arrives after the wait time, as while the agent starts. */
  private static final long MARGIN_MILLIS = 3_000;

  private static final long RESPONSE_TIMEOUT_MILLIS = 1_000;

  /** Redis rejects an expiry that overflows. */
  private static final long MAX_EXPIRY_MILLIS = Long.MAX_VALUE / 8;

  private final RLock oldLock;
  private final LeaseLock newLock;

  /** Combines two locks, which usually have the same name. */
  public RedissonMigrationLock(RLock oldLock, LeaseLock newLock) {
    super(oldLock, newLock);
    this.oldLock = oldLock;
    this.newLock = newLock;
  }

  /** Waits for both locks regardless of interrupts, and holds them for {@code leaseTime}. */
  public void lock(long leaseTime, TimeUnit unit) {
    if (leaseTime <= 0) {
      lock();
      return;
    }
    long lease = millis(leaseTime, unit);
    do {
      oldLock.lock(lease + ATTEMPT_MILLIS + MARGIN_MILLIS, MILLISECONDS);
    } while (!acquireNewOrReleaseOld(() -> attemptUninterruptibly(lease)));
  }

  /**
   * Waits at most {@code waitTime} for both locks, and holds them for {@code leaseTime}. A lease of
   * zero or less means that both are renewed.
   *
   * @return whether both were acquired; otherwise neither is held
   */
  public boolean tryLock(long waitTime, long leaseTime, TimeUnit unit) throws InterruptedException {
    if (leaseTime <= 0) {
      return tryLock(waitTime, unit);
    }

    long start = System.nanoTime();
    long wait = waitTime <= 0 ? 0 : millis(waitTime, unit);
    long lease = millis(leaseTime, unit);
    return oldLock.tryLock(wait, lease + wait + MARGIN_MILLIS, MILLISECONDS)
        && acquireNewOrReleaseOld(() ->
            newLock.tryLock(
                nanosLeft(start, unit.toNanos(waitTime)), unit.toNanos(leaseTime), NANOSECONDS));
  }

  /**
   * Returns whether this thread holds both locks. If Redis does not respond about Redisson's within
   * a second, Leasehold's alone decides, so that a guarded {@code unlock()} runs in an outage too.
   */
  public boolean isHeldByCurrentThread() {
    // Ask about Leasehold's lock twice, since it may be lost during the wait for Redis.
    return newLock.isHeldByCurrentThread() && !isOldLockGone() && newLock.isHeldByCurrentThread();
  }

  private boolean isOldLockGone() {
    try {
      return oldLock.getHoldCountAsync().get(RESPONSE_TIMEOUT_MILLIS, MILLISECONDS) == 0;
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      return false;
    } catch (ExecutionException | TimeoutException e) {
      return false;
    }
  }

  /** Returns whether any client holds one of the two locks. */
  public boolean isLocked() {
    return newLock.isLocked() || oldLock.isLocked();
  }

  private boolean attemptUninterruptibly(long leaseMillis) {
    long start = System.nanoTime();
    boolean interrupted = false;
    try {
      while (true) {
        try {
          long left = nanosLeft(start, MILLISECONDS.toNanos(ATTEMPT_MILLIS));
          return newLock.tryLock(left, MILLISECONDS.toNanos(leaseMillis), NANOSECONDS);
        } catch (InterruptedException e) {
          interrupted = true;
        }
      }
    } finally {
      if (interrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  private static long millis(long time, TimeUnit unit) {
    return Math.max(1, Math.min(unit.toMillis(time), MAX_EXPIRY_MILLIS));
  }
}
