package dev.leasehold;

import java.time.Duration;
import java.util.Objects;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * The options of a lock. An instance is immutable: each method returns a changed copy.
 *
 * <pre>{@code
 * LockOptions options = LockOptions.defaults().timeout(Duration.ofSeconds(10)).interruptOnLoss();
 * }</pre>
 */
public final class LockOptions {
  private static final LockOptions DEFAULTS = new LockOptions(new Values());

  /** Never changed once a {@code LockOptions} has it. */
  private static final class Values implements Cloneable {
    long timeout = Clock.NEVER;
    long lease = Clock.NEVER;
    long ttl;
    long minHold;
    long lockDelay;
    int replicas;
    boolean fsync;
    boolean interrupts;
    String kind = "";
    String label = "";
    @Nullable Consumer<? super LockLostException> onLost;

    Values copy() {
      try {
        return (Values) clone();
      } catch (CloneNotSupportedException e) {
        throw new AssertionError(e);
      }
    }
  }

  private final Values values;

  private LockOptions(Values values) {
    this.values = values;
  }

  /** Returns the options of a mutex that is waited for without a timeout, and renewed. */
  public static LockOptions defaults() {
    return DEFAULTS;
  }

  /**
   * Sets how long to wait for the store and the lock; zero or less does not wait. Default: no
   * limit. The methods of {@link LeaseLock} and {@link LeaseSemaphore} have their own timeouts.
   */
  public LockOptions timeout(Duration timeout) {
    return with(it -> it.timeout = timeout.isNegative() ? 0 : Clock.nanos(timeout));
  }

  /** Lets the hold expire this long after the grant. Default: it is renewed until its release. */
  public LockOptions lease(Duration lease) {
    return with(it -> it.lease = positive("lease", lease));
  }

  /** Sets how long the lock outlives a crashed host: 400 ms to 24 hours. Default: 30 seconds. */
  public LockOptions ttl(Duration ttl) {
    return with(it -> it.ttl = positive("ttl", ttl));
  }

  /** Keeps the lock in cooldown after a release, until this long after the grant. Default: 0. */
  public LockOptions minHold(Duration minHold) {
    return with(it -> it.minHold = nonNegative("minHold", minHold));
  }

  /** Keeps the lock in cooldown for this long after a loss or the JVM's exit. Default: 0. */
  public LockOptions lockDelay(Duration lockDelay) {
    return with(it -> it.lockDelay = nonNegative("lockDelay", lockDelay));
  }

  /** Sets how many replicas of a Redis server must have the lock. Default: 0. */
  public LockOptions replicas(int replicas) {
    if (replicas < 0) {
      throw new IllegalArgumentException("replicas must not be negative, got " + replicas);
    }
    return with(it -> it.replicas = replicas);
  }

  /** Requires that the lock is on the disk of the Redis server. */
  public LockOptions fsync() {
    return with(it -> it.fsync = true);
  }

  /** Sets free-form text of up to 256 bytes, which {@code leasehold list} shows for the hold. */
  public LockOptions label(String label) {
    return with(it -> it.label = ",\"label\":" + Json.quote(label));
  }

  /** Asks for the read side of a read-write lock. */
  public LockOptions read() {
    return with(it -> it.kind = ",\"shared\":true");
  }

  /** Asks for the write side of a read-write lock. */
  public LockOptions write() {
    return with(it -> it.kind = ",\"shared\":false");
  }

  /** Asks for {@code permits} of the {@code capacity} permits of a semaphore. */
  public LockOptions permits(int permits, int capacity) {
    if (permits < 1 || permits > capacity) {
      throw new IllegalArgumentException(
          "cannot acquire " + permits + " of " + capacity + " permits");
    }
    return with(it -> it.kind = ",\"permits\":[" + permits + "," + capacity + "]");
  }

  /** Sets a callback that runs on a background thread for each hold that is lost. */
  public LockOptions onLost(Consumer<? super LockLostException> callback) {
    return with(it -> it.onLost = Objects.requireNonNull(callback));
  }

  /**
   * Interrupts the acquiring thread if the hold is lost before its release. The asynchronous
   * methods refuse this option, since they have no such thread.
   */
  public LockOptions interruptOnLoss() {
    return with(it -> it.interrupts = true);
  }

  private LockOptions with(Consumer<Values> change) {
    Values changed = values.copy();
    change.accept(changed);
    return new LockOptions(changed);
  }

  LockOptions timeoutNanos(long timeout) {
    return timeout == values.timeout ? this : with(it -> it.timeout = timeout);
  }

  long timeoutNanos() {
    return values.timeout;
  }

  LockOptions leaseNanos(long lease) {
    return lease == values.lease ? this : with(it -> it.lease = lease);
  }

  long leaseNanos() {
    return values.lease;
  }

  boolean hasTtl() {
    return values.ttl > 0;
  }

  boolean hasMinHold() {
    return values.minHold > 0;
  }

  boolean hasLockDelay() {
    return values.lockDelay > 0;
  }

  boolean interrupts() {
    return values.interrupts;
  }

  @Nullable Consumer<? super LockLostException> lossCallback() {
    return values.onLost;
  }

  /** Refuses options that choose a kind of lock, for a method that chooses its own. */
  LockOptions withoutKind() {
    if (!values.kind.isEmpty()) {
      throw new IllegalArgumentException("read(), write() and permits() are options of acquire()");
    }
    return this;
  }

  /** Returns the fields of an {@code acquire} besides the name and the timeout. */
  String fields() {
    return values.kind
        + values.label
        + field("max_hold_ms", values.lease)
        + field("ttl_ms", values.ttl)
        + field("min_hold_ms", values.minHold)
        + field("lock_delay_ms", values.lockDelay)
        + (values.replicas > 0 ? ",\"replicas\":" + values.replicas : "")
        + (values.fsync ? ",\"fsync\":true" : "");
  }

  private static String field(String name, long nanos) {
    return nanos == 0 || nanos == Clock.NEVER ? "" : ",\"" + name + "\":" + Clock.millis(nanos);
  }

  static long positive(String name, Duration span) {
    if (span.isZero()) {
      throw new IllegalArgumentException(name + " must be positive, got " + span);
    }
    return nonNegative(name, span);
  }

  static long nonNegative(String name, Duration span) {
    if (span.isNegative()) {
      throw new IllegalArgumentException(name + " must not be negative, got " + span);
    }
    return Clock.nanos(span);
  }
}
