package shop;

import dev.leasehold.spring.Locked;
import java.util.function.Supplier;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;

/** Runs work in each combination of lock, fence and transaction. */
class Scopes {
  /**
   * The body of {@link #fencedWith} and {@link #unfencedWith}. As an argument, it would pass the
   * entities that it captures.
   */
  static final ThreadLocal<Runnable> BODY = ThreadLocal.withInitial(() -> () -> {});

  @Locked(name = "a", fence = true)
  @Transactional
  public void fenced(Runnable work) {
    work.run();
  }

  @Locked(name = "a", fence = true)
  @Transactional(propagation = Propagation.REQUIRES_NEW)
  public void fencedInNewTransaction(Runnable work) {
    work.run();
  }

  @Locked(name = "a", fence = true)
  @Transactional(propagation = Propagation.NESTED)
  public void fencedAtSavepoint(Runnable work) {
    work.run();
  }

  @Locked(name = "a", fence = true)
  @Transactional(readOnly = true)
  public void fencedReadOnly(Runnable work) {
    work.run();
  }

  @Locked(name = "a", fence = true)
  @Transactional(timeout = 5)
  public void fencedWithTimeout(Runnable work) {
    work.run();
  }

  @Locked(name = "a", fence = true)
  public void fencedWithoutTransaction(Runnable work) {
    work.run();
  }

  @Locked(
      names = {"b", "a"},
      fence = true)
  @Transactional
  public void fencedSet(Runnable work) {
    work.run();
  }

  @Locked("a")
  @Transactional
  public void unfenced(Runnable work) {
    work.run();
  }

  @Locked("a")
  @Transactional
  public void unfencedWith(Object argument) {
    BODY.get().run();
  }

  @Locked("a")
  public void lockedWithoutTransaction(Runnable work) {
    work.run();
  }

  @Transactional
  public void inTransaction(Runnable work) {
    work.run();
  }

  @Transactional(propagation = Propagation.NOT_SUPPORTED)
  public void suspended(Runnable work) {
    work.run();
  }

  @Locked(name = "a", fence = true)
  @Transactional
  public Object fencedResult(Supplier<Object> work) {
    return work.get();
  }

  @Locked(name = "a", fence = true)
  @Transactional
  public void fencedWith(Object argument) {
    BODY.get().run();
  }

  @Locked(name = "a", fence = true)
  @Transactional
  public void fencedWithBoth(Object first, Object second) {}

  @TransactionalEventListener
  public void afterCommit(Runnable event) {
    event.run();
  }
}
