package dev.leasehold;

/**
 * Says which waits block a hold: those that its thread begins from {@code since} to {@code until},
 * which are instants of {@link Clock}.
 *
 * @param isCertain whether the hold ends only when that thread goes on. A handle is only likely to,
 *     since the thread may have passed it to another
 */
record Ownership(Thread thread, long since, long until, boolean isCertain) {
  /** Returns the ownership of a hold that this thread has from {@code since} to its end. */
  static Ownership likely(long since) {
    return new Ownership(Thread.currentThread(), since, Clock.NEVER, false);
  }

  Ownership certain() {
    return new Ownership(thread, since, until, true);
  }

  Ownership endingAt(long end) {
    return new Ownership(thread, since, end, isCertain);
  }

  boolean includes(long instant) {
    return since <= instant && instant <= until;
  }
}
