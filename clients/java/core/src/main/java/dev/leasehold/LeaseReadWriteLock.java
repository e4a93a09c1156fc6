package dev.leasehold;

import java.util.concurrent.locks.ReadWriteLock;

/**
 * A distributed lock for many readers or one writer, normally served in <a
 * href="https://github.com/OWNER/leasehold/blob/main/docs/reference/guarantees.md#arrival-order">arrival
 * order</a>.
 *
 * <p>A writer may also take the read lock, and keeps it when it unlocks the write lock. A reader
 * cannot take the write lock: {@code tryLock} returns false, and {@code lock} throws {@link
 * IllegalMonitorStateException}.
 */
public interface LeaseReadWriteLock extends ReadWriteLock {
  @Override
  LeaseLock readLock();

  @Override
  LeaseLock writeLock();
}
