package dev.leasehold;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;

/**
 * A re-entrant, distributed lock that belongs to the thread that locked it. Its methods have the
 * names of Redisson's {@code RLock}.
 *
 * <p>As in Redisson, a <em>lease</em> is a limit on the whole hold. Without a lease, the lock is
 * renewed until it is unlocked. With a lease, it expires. A lease of zero or less means none.
 * Re-entering never shortens a hold, and may extend it. When the last entry without a lease is
 * unlocked, the longest lease of the other entries starts again.
 *
 * <p>Each method that locks throws {@link UnavailableException} if the store is down until its
 * timeout; {@code false} always means that another owner has the lock. A wait without a timeout
 * throws {@link DeadlockException} if it could never end. Conditions are not supported.
 */
public interface LeaseLock extends Lock {
  /** Returns the name of the lock. */
  String getName();

  /** Waits for the lock regardless of interrupts, and holds it for at most {@code leaseTime}. */
  void lock(long leaseTime, TimeUnit unit);

  /** Waits for the lock, and holds it for at most {@code leaseTime}. */
  void lockInterruptibly(long leaseTime, TimeUnit unit) throws InterruptedException;

  /**
   * Waits at most {@code waitTime} for the lock, and holds it for at most {@code leaseTime}.
   *
   * @return whether the lock was acquired
   */
  boolean tryLock(long waitTime, long leaseTime, TimeUnit unit) throws InterruptedException;

  /** Does what {@link #lock(long, TimeUnit)} does. */
  default void lock(Duration leaseTime) {
    lock(nanos(leaseTime), TimeUnit.NANOSECONDS);
  }

  /** Does what {@link #lockInterruptibly(long, TimeUnit)} does. */
  default void lockInterruptibly(Duration leaseTime) throws InterruptedException {
    lockInterruptibly(nanos(leaseTime), TimeUnit.NANOSECONDS);
  }

  /** Waits at most {@code waitTime} for the lock, and returns whether it was acquired. */
  default boolean tryLock(Duration waitTime) throws InterruptedException {
    return tryLock(nanos(waitTime), TimeUnit.NANOSECONDS);
  }

  /** Does what {@link #tryLock(long, long, TimeUnit)} does. */
  default boolean tryLock(Duration waitTime, Duration leaseTime) throws InterruptedException {
    return tryLock(nanos(waitTime), nanos(leaseTime), TimeUnit.NANOSECONDS);
  }

  /**
   * Does what {@link #tryLock(Duration)} does, but throws instead of returning false.
   *
   * @throws LockBusyException if the lock stayed busy. Its message names the holder, if known
   */
  default void lockWithin(Duration waitTime) throws InterruptedException {
    if (!tryLock(waitTime)) {
      throw new LockBusyException("the lock \"" + getName() + "\" was not free");
    }
  }

  private static long nanos(Duration span) {
    return TimeUnit.NANOSECONDS.convert(span);
  }

  /**
   * Leaves the lock once, and releases it if the thread has now left it as often as it entered.
   *
   * @throws IllegalMonitorStateException if this thread does not hold the lock. If the lock was
   *     lost, the cause is a {@link LockLostException}
   */
  @Override
  void unlock();

  /**
   * Returns whether any client holds the lock, or it is in cooldown. This asks the store only if
   * this client does not hold it.
   */
  boolean isLocked();

  /**
   * Returns whether this thread certainly holds the lock now, without asking the store. Call {@link
   * #unlock} even if it is false: until then, or until its TTL, a lost lock may keep others out.
   */
  boolean isHeldByCurrentThread();

  /** Returns whether the thread of this JVM with this id certainly holds the lock now. */
  boolean isHeldByThread(long threadId);

  /** Returns how often this thread has entered the lock, or 0 if it does not hold it. */
  int getHoldCount();

  /**
   * Returns the milliseconds until the lock expires unless it is renewed, -2 if it is free, or -1
   * if the store does not say.
   */
  long remainTimeToLive();

  /**
   * Takes the lock from its holders, which are notified of the loss. A lock of this client is free
   * at once. A holder in another client keeps others out until it unlocks or its TTL is over.
   *
   * @return whether the lock had a holder
   */
  boolean forceUnlock();

  /**
   * Returns this thread's hold, which has the fencing token and reports a loss. It is present from
   * {@code lock()} to the last {@code unlock()}, also after a loss. Do not release it directly.
   *
   * <p>After re-entering, the result is an equal hold whose release leaves the lock held, and does
   * not replace {@code unlock()}.
   */
  Optional<Hold> currentHold();

  /**
   * Returns the fencing token of this thread's hold.
   *
   * @throws IllegalMonitorStateException if this thread has not locked the lock
   */
  long getToken();

  /**
   * Calls {@link Hold#fence} for this thread's hold, or for each lock of a multi-lock.
   *
   * @throws IllegalMonitorStateException if this thread has not locked the lock
   */
  default void fence(Connection connection) throws SQLException {
    AbstractLeaseLock.requireHold(this).fence(connection);
  }
}
