package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.LockLostException;
import java.util.ArrayList;
import java.util.List;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;

/**
 * The locks of the {@link Locked} methods that this thread or coroutine is running. A method that
 * returns a future or a publisher can ask until it has returned, and pass the hold on.
 */
public final class CurrentLock {
  private static final ThreadLocal<List<Hold>> HOLDS = new ThreadLocal<>();

  private CurrentLock() {}

  /**
   * Returns the hold of the innermost {@link Locked} method, which has the fencing token. Do not
   * release or detach it. A method that has re-entered its locks gets a hold of its own, whose
   * release leaves them held.
   *
   * @throws IllegalStateException if this thread is not running such a method
   */
  public static Hold hold() {
    List<Hold> holds = holds();
    if (holds.isEmpty()) {
      throw new IllegalStateException(
          "this thread is not inside a @Locked method; a call that does not go through the bean's proxy takes no lock");
    }

    return holds.get(holds.size() - 1);
  }

  /**
   * Returns normally if this thread is running a {@link Locked} method, and still holds the locks
   * of all such methods.
   *
   * @throws IllegalStateException if this thread is not running such a method
   * @throws LockLostException if a lock was lost
   */
  public static void assertHeld() {
    hold().check();
    holds().forEach(Hold::check);
  }

  /** Returns an immutable list, outermost first. */
  static List<Hold> holds() {
    List<Hold> holds = HOLDS.get();
    return holds == null ? List.of() : holds;
  }

  static @Nullable Object proceed(MethodInvocation call, Hold hold) throws Throwable {
    List<Hold> outer = holds();
    List<Hold> inner = new ArrayList<>(outer);
    inner.add(hold);
    replace(List.copyOf(inner));
    try {
      return call.proceed();
    } finally {
      replace(outer);
    }
  }

  /** Sets the holds of this thread, and returns its earlier ones. */
  static List<Hold> replace(List<Hold> holds) {
    List<Hold> earlier = holds();
    if (holds.isEmpty()) {
      HOLDS.remove();
    } else {
      HOLDS.set(holds);
    }
    return earlier;
  }
}
