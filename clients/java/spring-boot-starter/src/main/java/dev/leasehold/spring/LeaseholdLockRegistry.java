package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import org.springframework.integration.support.locks.LockRegistry;

/**
 * Spring Integration's registry of locks. Its locks are re-entrant and renewed. It caches nothing,
 * so there are no unused locks to expire.
 *
 * <p>Re-entering a lock that was lost throws a {@link LockLostException} once, which is how {@code
 * LockRegistryLeaderInitiator} learns at its next heartbeat that it is no longer the leader.
 */
public final class LeaseholdLockRegistry implements LockRegistry<Lock> {
  private final Leasehold locks;
  private final String prefix;
  private final LockOptions options;

  /**
   * The holds that were entered through this registry, and whose loss it has not reported. A pooled
   * thread may also have a lost hold that earlier code never unlocked.
   */
  private final Set<Hold> entered =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  /** Creates a registry in which the name of a lock is {@code prefix} followed by its key. */
  public LeaseholdLockRegistry(Leasehold locks, String prefix, LockOptions options) {
    this.locks = locks;
    this.prefix = prefix;
    this.options = options;
  }

  /** Returns the lock for a key, which must have the same {@code toString()} on every host. */
  @Override
  public Lock obtain(Object key) {
    return new RegistryLock(locks.getLock(prefix + LockName.text(key, "the key"), options));
  }

  private final class RegistryLock implements Lock {
    private final LeaseLock delegate;

    RegistryLock(LeaseLock delegate) {
      this.delegate = delegate;
    }

    @Override
    public void lock() {
      unlessLost().lock();
      remember(true);
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
      unlessLost().lockInterruptibly();
      remember(true);
    }

    @Override
    public boolean tryLock() {
      return remember(unlessLost().tryLock());
    }

    @Override
    public boolean tryLock(long wait, TimeUnit unit) throws InterruptedException {
      return remember(unlessLost().tryLock(wait, unit));
    }

    @Override
    public void unlock() {
      delegate.unlock();
    }

    @Override
    public Condition newCondition() {
      return delegate.newCondition();
    }

    private boolean remember(boolean isLocked) {
      if (isLocked) {
        delegate.currentHold().ifPresent(entered::add);
      }
      return isLocked;
    }

    /**
     * Returns the lock, but throws once if this thread has entered it here and has lost it since.
     */
    private LeaseLock unlessLost() {
      if (!delegate.isHeldByCurrentThread()) {
        delegate.currentHold().filter(entered::remove).ifPresent(Hold::check);
      }
      return delegate;
    }
  }
}
