package dev.leasehold;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicLong;

/**
 * A monotonic clock in nanoseconds that includes suspend, which {@link System#nanoTime} does not.
 *
 * <p>Reading {@code /proc/uptime} is slow, so it is read only after the wall clock has jumped
 * against {@code nanoTime}. Without that file, every forward jump counts as suspend. On Windows,
 * {@code nanoTime} is the performance counter, which includes suspend.
 */
final class Clock {
  static final long MILLISECOND = 1_000_000;
  static final long SECOND = 1000 * MILLISECOND;

  /** An instant that never comes, and a span without a limit. */
  static final long NEVER = Long.MAX_VALUE;

  /** Longer spans are cut to this, so that no sum overflows. */
  static final Duration MAX_SPAN = Duration.ofDays(36_500);

  /** Twice the resolution of {@code /proc/uptime}. */
  private static final long TOLERANCE = 20 * MILLISECOND;

  private static final long UPTIME_ORIGIN = uptime();
  private static final long ORIGIN = System.nanoTime();

  /** The total time for which the host was suspended since this class was loaded. */
  private static final AtomicLong SUSPENDED = new AtomicLong();

  /**
   * The wall clock minus the time awake, as last measured. A suspend changes this difference, but
   * so does setting the wall clock; the uptime tells the two apart.
   */
  private static final AtomicLong WALL_OFFSET = new AtomicLong(wallOffset());

  private Clock() {}

  static long now() {
    long awake = awake();
    long jump = System.currentTimeMillis() * MILLISECOND - awake - WALL_OFFSET.get();
    if (Math.abs(jump) > TOLERANCE && !Windows.IS_CURRENT) {
      measureSuspend();
      awake = awake();
    }
    return awake + SUSPENDED.get();
  }

  static long after(long instant, long span) {
    return span >= MAX_SPAN.toNanos() ? NEVER : instant + span;
  }

  static Duration since(long instant) {
    return Duration.ofNanos(now() - instant);
  }

  static long nanos(Duration span) {
    return (span.compareTo(MAX_SPAN) > 0 ? MAX_SPAN : span).toNanos();
  }

  /** Rounds up, so that a positive span stays positive. */
  static long millis(long nanos) {
    return (Math.min(nanos, MAX_SPAN.toNanos()) + MILLISECOND - 1) / MILLISECOND;
  }

  private static void measureSuspend() {
    long before = WALL_OFFSET.get();
    long suspended = SUSPENDED.get();
    long offset = wallOffset();
    // The uptime includes suspend and the time awake does not, so they differ by the time
    // suspended. Without an uptime, the jump of the wall clock stands in for it.
    long total =
        UPTIME_ORIGIN < 0 ? suspended + offset - before : uptime() - UPTIME_ORIGIN - awake();
    if (total > suspended + TOLERANCE) {
      // Round up by the resolution of the uptime: a clock that is ahead only ends a hold early.
      SUSPENDED.accumulateAndGet(total + TOLERANCE / 2, Math::max);
    }
    // Last, so that no other thread skips the measurement before its result is visible.
    WALL_OFFSET.set(offset);
  }

  private static long awake() {
    return System.nanoTime() - ORIGIN;
  }

  private static long wallOffset() {
    return System.currentTimeMillis() * MILLISECOND - awake();
  }

  private static long uptime() {
    // Not a channel, which an interrupt would close.
    try (InputStream file = new FileInputStream("/proc/uptime")) {
      String text = new String(file.readAllBytes(), US_ASCII);
      return (long) (Double.parseDouble(text.substring(0, text.indexOf(' '))) * SECOND);
    } catch (IOException | RuntimeException e) {
      return -1;
    }
  }
}
