package dev.leasehold;

import java.time.Duration;

/** The options of {@link Leasehold#withResumed}. Each method returns a changed copy. */
public final class ResumeOptions {
  private static final ResumeOptions DEFAULTS = new ResumeOptions(0, false);

  final long timeoutNanos;
  final boolean keepsOnFailure;

  private ResumeOptions(long timeoutNanos, boolean keepsOnFailure) {
    this.timeoutNanos = timeoutNanos;
    this.keepsOnFailure = keepsOnFailure;
  }

  /** Returns the options of a job that does not wait, and releases its lock however it ends. */
  public static ResumeOptions defaults() {
    return DEFAULTS;
  }

  /** Sets how long to wait for another worker, and for a store that is down. Default: zero. */
  public ResumeOptions timeout(Duration timeout) {
    return new ResumeOptions(timeout.isNegative() ? 0 : Clock.nanos(timeout), keepsOnFailure);
  }

  /** Keeps the ticket valid for a retry if the work throws, or if the JVM exits during it. */
  public ResumeOptions keepOnFailure() {
    return new ResumeOptions(timeoutNanos, true);
  }
}
