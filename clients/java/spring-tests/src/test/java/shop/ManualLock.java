package shop;

import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;

/** Takes the lock of {@link Scopes} by hand. */
record ManualLock(App app) {
  void around(Runnable work) {
    LeaseLock lock = app.bean(Leasehold.class).getLock("a");

    lock.lock();
    try {
      work.run();
    } finally {
      lock.unlock();
    }
  }

  /** Returns whether the caller's transaction still has the lock after the work. */
  boolean isKeptAfter(Runnable before, Runnable work) {
    boolean[] isKept = new boolean[1];

    app.bean(Scopes.class)
        .inTransaction(() -> {
          before.run();
          around(work);
          isKept[0] = App.isHeld("a");
        });
    if (App.isHeld("a")) {
      throw new AssertionError("the lock has outlasted its transaction");
    }
    return isKept[0];
  }

  boolean isKeptAfter(Runnable work) {
    return isKeptAfter(() -> {}, work);
  }
}
