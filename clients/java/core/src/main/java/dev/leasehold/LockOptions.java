package dev.leasehold;

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.StringJoiner;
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
  static final long DEFAULT_TTL = 30 * Clock.SECOND;

  // The bounds of a TTL that follows maxHold. The upper one is the agent's limit.
  private static final long MIN_IMPLIED_TTL = 3 * Clock.SECOND;
  private static final long MAX_IMPLIED_TTL = Duration.ofHours(24).toNanos();

  private static final LockOptions DEFAULTS = new LockOptions(new Values());

  private enum Kind {
    MUTEX,
    READ,
    WRITE,
    SEMAPHORE
  }

  /** The spans are in nanoseconds. An instance never changes once a {@code LockOptions} has it. */
  private static final class Values implements Cloneable {
    long timeout = Clock.NEVER;
    long maxHold = Clock.NEVER;
    long ttl;
    long minHold;
    long lockDelay;
    long silence;
    long impliedTtl;
    int replicas;
    boolean fsync;
    boolean interrupts;
    boolean usesLocalQueue = true;
    Kind kind = Kind.MUTEX;
    int permits;
    int capacity;
    @Nullable String label;
    @Nullable Consumer<? super LockLostException> onLost;

    Values copy() {
      try {
        return (Values) clone();
      } catch (CloneNotSupportedException e) {
        throw new AssertionError(e);
      }
    }

    void setKind(Kind kind, int permits, int capacity) {
      this.kind = kind;
      this.permits = permits;
      this.capacity = capacity;
    }

    List<?> asList() {
      return Arrays.asList(
          timeout,
          maxHold,
          ttl,
          minHold,
          lockDelay,
          silence,
          replicas,
          fsync,
          interrupts,
          kind,
          permits,
          capacity,
          label,
          onLost);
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
    return with(copy -> copy.timeout = timeout.isNegative() ? 0 : Clock.nanos(timeout));
  }

  /**
   * Limits the whole hold: it expires this long after the grant, even if the work continues.
   * Default: it is renewed until its release.
   */
  public LockOptions lease(Duration lease) {
    return with(copy -> copy.maxHold = positive("lease", lease));
  }

  /**
   * Sets how long the lock outlives a crashed host: 400 ms to 24 hours. Default: 30 seconds, or a
   * longer lease, up to the limit of the store.
   */
  public LockOptions ttl(Duration ttl) {
    return with(copy -> copy.ttl = positive("ttl", ttl));
  }

  /** Keeps the lock in cooldown after a release, until this long after the grant. Default: 0. */
  public LockOptions minHold(Duration minHold) {
    return with(copy -> copy.minHold = nonNegative("minHold", minHold));
  }

  /** Keeps the lock in cooldown for this long after a loss or the JVM's exit. Default: 0. */
  public LockOptions lockDelay(Duration lockDelay) {
    return with(copy -> copy.lockDelay = nonNegative("lockDelay", lockDelay));
  }

  /**
   * Frees the lock if the whole JVM stands still for this long, as at a breakpoint, but not before
   * {@link Hold#remaining} is over. A running JVM keeps it. Default: no limit.
   */
  public LockOptions silence(Duration silence) {
    return with(copy -> copy.silence = positive("silence", silence));
  }

  /** Sets how many replicas of a Redis server must have the lock. Default: 0. */
  public LockOptions replicas(int replicas) {
    if (replicas < 0) {
      throw new IllegalArgumentException("replicas must not be negative, got " + replicas);
    }
    return with(copy -> copy.replicas = replicas);
  }

  /** Requires that the lock is on the disk of the Redis server. */
  public LockOptions fsync() {
    return with(copy -> copy.fsync = true);
  }

  /** Sets free-form text of up to 256 bytes, which {@code leasehold list} shows for the hold. */
  public LockOptions label(String label) {
    return with(copy -> copy.label = Objects.requireNonNull(label));
  }

  /** Requests the read side of a read-write lock. */
  public LockOptions read() {
    return with(copy -> copy.setKind(Kind.READ, 0, 0));
  }

  /** Requests the write side of a read-write lock. */
  public LockOptions write() {
    return with(copy -> copy.setKind(Kind.WRITE, 0, 0));
  }

  /** Requests {@code permits} of the {@code capacity} permits of a semaphore. */
  public LockOptions permits(int permits, int capacity) {
    if (permits < 1 || permits > capacity) {
      throw new IllegalArgumentException(
          "cannot acquire " + permits + " of " + capacity + " permits");
    }
    return with(copy -> copy.setKind(Kind.SEMAPHORE, permits, capacity));
  }

  /** Sets a callback that runs on a background thread for each hold that is lost. */
  public LockOptions onLost(Consumer<? super LockLostException> callback) {
    return with(copy -> copy.onLost = Objects.requireNonNull(callback));
  }

  /**
   * Interrupts the acquiring thread if the hold is lost before its release. The asynchronous
   * methods reject this option, since they have no such thread.
   */
  public LockOptions interruptOnLoss() {
    return with(copy -> copy.interrupts = true);
  }

  /** Returns the {@link #timeout}, if one is set. */
  public Optional<Duration> getTimeout() {
    return optional(values.timeout, Clock.NEVER);
  }

  /** Returns the {@link #lease}, if one is set. */
  public Optional<Duration> getLease() {
    return optional(values.maxHold, Clock.NEVER);
  }

  /** Returns the {@link #ttl}, if one is set. */
  public Optional<Duration> getTtl() {
    return optional(values.ttl, 0);
  }

  /** Returns the {@link #silence}, if one is set. */
  public Optional<Duration> getSilence() {
    return optional(values.silence, 0);
  }

  /** Returns the {@link #minHold}. */
  public Duration getMinHold() {
    return Duration.ofNanos(values.minHold);
  }

  /** Returns the {@link #lockDelay}. */
  public Duration getLockDelay() {
    return Duration.ofNanos(values.lockDelay);
  }

  /** Returns the number of {@link #replicas}. */
  public int getReplicas() {
    return values.replicas;
  }

  /** Returns whether {@link #fsync} is set. */
  public boolean isFsync() {
    return values.fsync;
  }

  /** Returns the {@link #label}, if one is set. */
  public Optional<String> getLabel() {
    return Optional.ofNullable(values.label);
  }

  /** Returns whether {@link #read} is set. */
  public boolean isRead() {
    return values.kind == Kind.READ;
  }

  /** Returns whether {@link #write} is set. */
  public boolean isWrite() {
    return values.kind == Kind.WRITE;
  }

  /** Returns how many {@link #permits} are requested, or 0 if this is not a semaphore. */
  public int getPermits() {
    return values.permits;
  }

  /** Returns the capacity of the semaphore, or 0 if this is not one. */
  public int getCapacity() {
    return values.capacity;
  }

  /** Returns the callback of {@link #onLost}, if one is set. */
  public Optional<Consumer<? super LockLostException>> getOnLost() {
    return Optional.ofNullable(values.onLost);
  }

  /** Returns whether {@link #interruptOnLoss} is set. */
  public boolean isInterruptOnLoss() {
    return values.interrupts;
  }

  /** Returns whether all options are equal, including the callback. */
  @Override
  public boolean equals(@Nullable Object other) {
    return other instanceof LockOptions that && values.asList().equals(that.values.asList());
  }

  @Override
  public int hashCode() {
    return values.asList().hashCode();
  }

  /** Lists the options that differ from their defaults. */
  @Override
  public String toString() {
    StringJoiner text = new StringJoiner(", ", "LockOptions[", "]");
    getTimeout().ifPresent(timeout -> text.add("timeout=" + timeout));
    getLease().ifPresent(lease -> text.add("lease=" + lease));
    getTtl().ifPresent(ttl -> text.add("ttl=" + ttl));
    getSilence().ifPresent(silence -> text.add("silence=" + silence));
    optional(values.minHold, 0).ifPresent(minHold -> text.add("minHold=" + minHold));
    optional(values.lockDelay, 0).ifPresent(lockDelay -> text.add("lockDelay=" + lockDelay));
    getLabel().ifPresent(label -> text.add("label=" + label));
    addIf(text, isRead(), "read");
    addIf(text, isWrite(), "write");
    addIf(text, values.permits > 0, "permits=" + values.permits + "/" + values.capacity);
    addIf(text, values.replicas > 0, "replicas=" + values.replicas);
    addIf(text, values.fsync, "fsync");
    addIf(text, values.onLost != null, "onLost");
    addIf(text, values.interrupts, "interruptOnLoss");
    return text.toString();
  }

  private static void addIf(StringJoiner text, boolean isSet, String option) {
    if (isSet) {
      text.add(option);
    }
  }

  private static Optional<Duration> optional(long nanos, long unset) {
    return nanos == unset ? Optional.empty() : Optional.of(Duration.ofNanos(nanos));
  }

  private LockOptions with(Consumer<Values> change) {
    Values changed = values.copy();
    change.accept(changed);
    return new LockOptions(changed);
  }

  LockOptions timeoutNanos(long timeout) {
    return timeout == values.timeout ? this : with(copy -> copy.timeout = timeout);
  }

  /** Returns these options for a call that waits only if they have a timeout. */
  LockOptions bounded() {
    return values.timeout == Clock.NEVER ? timeoutNanos(0) : this;
  }

  long timeoutNanos() {
    return values.timeout;
  }

  LockOptions maxHoldNanos(long maxHold) {
    return maxHold == values.maxHold ? this : with(copy -> copy.maxHold = maxHold);
  }

  long maxHoldNanos() {
    return values.maxHold;
  }

  /** Lets the TTL follow this maximum hold, even a short one, unless the user has set a TTL. */
  LockOptions withTtlOfMaxHold(long maxHold) {
    return maxHold == Clock.NEVER ? this : with(copy -> copy.impliedTtl = ttlOf(maxHold));
  }

  /**
   * Returns the TTL to request if the user has set none, or 0 for the default. With a TTL as long
   * as the maximum hold, the hold survives an outage of the store until its own limit.
   */
  long impliedTtl() {
    if (values.ttl > 0) {
      return 0;
    }
    boolean hasLongMaxHold = values.maxHold > DEFAULT_TTL && values.maxHold != Clock.NEVER;
    return hasLongMaxHold ? ttlOf(values.maxHold) : values.impliedTtl;
  }

  private static long ttlOf(long maxHold) {
    return Math.min(Math.max(maxHold, MIN_IMPLIED_TTL), MAX_IMPLIED_TTL);
  }

  long ttlNanos() {
    return values.ttl;
  }

  long silenceNanos() {
    return values.silence;
  }

  @Nullable String labelOrNull() {
    return values.label;
  }

  long minHoldNanos() {
    return values.minHold;
  }

  boolean hasLockDelay() {
    return values.lockDelay > 0;
  }

  long lockDelayNanos() {
    return values.lockDelay;
  }

  /** Gives each waiter a claim of its own, so that it cannot overtake those of other clients. */
  LockOptions withoutLocalQueue() {
    return with(copy -> copy.usesLocalQueue = false);
  }

  boolean usesLocalQueue() {
    return values.usesLocalQueue;
  }

  /** Rejects options that choose a kind of lock, for a method that chooses its own. */
  LockOptions withoutKind() {
    if (values.kind != Kind.MUTEX) {
      throw new IllegalArgumentException("read(), write() and permits() are options of acquire()");
    }
    return this;
  }

  String kindName() {
    return Report.word(values.kind);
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
