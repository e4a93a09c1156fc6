package dev.leasehold.migration;

import static java.util.Objects.requireNonNull;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import dev.leasehold.internal.TransactionHook;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A lock for the time in which some processes use another library and some use Leasehold. It
 * acquires the old lock and then Leasehold's within one wait, so it excludes both kinds of process.
 *
 * <p>Deploy it everywhere, wait until no process with only the old lock is left, and then deploy
 * Leasehold's lock alone. It is re-entrant if the old lock is. For Redisson, {@link
 * RedissonMigrationLock} adds the methods that take a lease.
 */
public class MigrationLock implements Lock {
  private final Lock oldLock;
  private final Lock newLock;

  /**
   * Combines two locks.
   *
   * @param oldLock the lock of the library that you are leaving
   * @param newLock Leasehold's lock, which must not use the same key in the store
   */
  public MigrationLock(Lock oldLock, Lock newLock) {
    this.oldLock = requireNonNull(oldLock, "oldLock");
    this.newLock = requireNonNull(newLock, "newLock");
  }

  @Override
  public void lock() {
    oldLock.lock();
    acquireNewOrReleaseOld(() -> {
      newLock.lock();
      return true;
    });
  }

  @Override
  public void lockInterruptibly() throws InterruptedException {
    oldLock.lockInterruptibly();
    acquireNewOrReleaseOld(() -> {
      newLock.lockInterruptibly();
      return true;
    });
  }

  @Override
  public boolean tryLock() {
    return oldLock.tryLock() && acquireNewOrReleaseOld(newLock::tryLock);
  }

  /** Acquires both locks within one wait. Unless it returns true, it holds neither. */
  @Override
  public boolean tryLock(long wait, TimeUnit unit) throws InterruptedException {
    long start = System.nanoTime();
    return oldLock.tryLock(Math.max(0, wait), unit)
        && acquireNewOrReleaseOld(
            () -> newLock.tryLock(nanosLeft(start, unit.toNanos(wait)), NANOSECONDS));
  }

  /**
   * Releases Leasehold's lock and then the old one, even if the first release throws.
   *
   * @throws IllegalMonitorStateException if this thread does not hold one of them, as after a loss
   */
  @Override
  public void unlock() {
    // If Spring's transaction kept only the new lock, a rival would take the old one and wait. The
    // transaction's next lock() would then wait for that rival forever.
    try {
      ScopedValue.where(TransactionHook.RELEASES_AT_ONCE, true).run(newLock::unlock);
    } catch (RuntimeException | Error failure) {
      releaseOldAfter(failure);
      throw failure;
    }
    releaseOld();
  }

  /** Always throws {@link UnsupportedOperationException}. */
  @Override
  public Condition newCondition() {
    throw new UnsupportedOperationException("a distributed lock has no conditions");
  }

  final <E extends Exception> boolean acquireNewOrReleaseOld(Attempt<E> attempt) throws E {
    boolean acquired;
    try {
      acquired = attempt.acquire();
    } catch (Exception | Error failure) {
      releaseOldAfter(failure);
      throw failure;
    }

    if (!acquired) {
      releaseOld();
    }
    return acquired;
  }

  static long nanosLeft(long start, long waitNanos) {
    return Math.max(0, Math.max(0, waitNanos) - (System.nanoTime() - start));
  }

  private void releaseOldAfter(Throwable failure) {
    try {
      releaseOld();
    } catch (RuntimeException second) {
      failure.addSuppressed(second);
    }
  }

  private void releaseOld() {
    // Some libraries abort a release if the thread's interrupt flag is set.
    boolean interrupted = Thread.interrupted();
    try {
      oldLock.unlock();
    } finally {
      if (interrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  /** One way to acquire Leasehold's lock. */
  interface Attempt<E extends Exception> {
    boolean acquire() throws E;
  }
}
