package dev.leasehold;

/**
 * The thread that began an acquire, and how it waits.
 *
 * @param began an instant of {@link Clock}
 */
record Caller(Thread thread, long began, Mode mode) {
  enum Mode {
    INTERRUPTIBLE,
    UNINTERRUPTIBLE,
    /** The thread goes on, and may or may not wait for the future. */
    ASYNC
  }

  boolean isBlocked() {
    return mode != Mode.ASYNC;
  }

  /** Java identifies its main thread only by name. Any thread that is no daemon delays the exit. */
  boolean blocksMainThread() {
    return isBlocked() && !thread.isDaemon() && thread.getName().equals("main");
  }
}
