package dev.leasehold;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.TimeUnit;

/**
 * A distributed semaphore with the method names of Redisson's {@code RSemaphore}.
 *
 * <p>Waiters are normally served in <a
 * href="https://github.com/OWNER/leasehold/blob/main/docs/reference/guarantees.md#arrival-order">arrival
 * order</a>.
 *
 * <p>Permits belong to the client that acquired them: any of its threads may release them, and they
 * return by themselves if the process dies. The store knows the number of permits only while some
 * are in use, so each client must name it, by {@link Leasehold#getSemaphore(String, int)} or {@link
 * #trySetPermits}.
 */
public final class LeaseSemaphore {
  private final Client client;
  private final String name;
  private final LockOptions options;

  /** The number of permits that was passed to {@code getSemaphore}, or -1 if none was. */
  private final int initialCapacity;

  LeaseSemaphore(Client client, String name, LockOptions options, int initialCapacity) {
    this.client = client;
    this.name = Objects.requireNonNull(name);
    this.options = options.withoutKind();
    this.initialCapacity = initialCapacity;
  }

  /** Returns the name of the semaphore. */
  public String getName() {
    return name;
  }

  /**
   * Sets the number of permits, unless this client has set it or the semaphore is in use.
   *
   * @return whether it was set by this call
   */
  public boolean trySetPermits(int permits) {
    requireNonNegative(permits);
    int inUse = capacityInUse(client.inspect(name));
    // If the semaphore is in use, this client adopts that capacity, and the result is false.
    return capacity() < 0
        && client.permits.capacities.putIfAbsent(name, inUse > 0 ? inUse : permits) == null
        && inUse == 0;
  }

  /**
   * Changes the number of permits, for this client and for as long as the semaphore is in use. No
   * holder loses a permit, and one that acquired all permits at once gets the new ones too. A
   * semaphore of one permit is a mutex in the store, so a change from one permit takes effect once
   * it is free, and a change to one is rejected while it is in use.
   */
  public void addPermits(int permits) {
    LockInfo info = client.inspect(name);
    int before = info.permits() > 0 ? info.permits() : Math.max(capacity(), capacityInUse(info));
    int capacity = Math.addExact(before, permits);
    if (capacity < 1) {
      throw new IllegalArgumentException("a semaphore needs at least one permit, not " + capacity);
    }
    if (info.permits() > 0) {
      client.call(Protocol.resize(name, capacity));
    }
    client.permits.capacities.put(name, capacity);
  }

  /** Asks the store how many permits are free. This is negative after a reduction. */
  public int availablePermits() {
    LockInfo info = client.inspect(name);
    int inUse = capacityInUse(info);
    int capacity = inUse > 0 ? inUse : Math.max(capacity(), 0);
    return capacity - info.holders().stream().mapToInt(ClaimInfo::permits).sum();
  }

  /**
   * Returns the capacity in the store, or 0 if the semaphore is unused. With one permit it is a
   * mutex there, for which the store reports no permits.
   */
  private static int capacityInUse(LockInfo info) {
    return Math.max(info.permits(), info.holders().isEmpty() ? 0 : 1);
  }

  /** Acquires all free permits without waiting, and returns their number. */
  public int drainPermits() {
    // Others may take permits meanwhile. Each round asks for fewer, so the loop ends.
    for (int free = availablePermits(); free > 0; free = Math.min(free - 1, availablePermits())) {
      if (tryAcquire(free)) {
        return free;
      }
    }
    return 0;
  }

  /** Waits for a permit. */
  public void acquire() throws InterruptedException {
    acquire(1);
  }

  /** Waits until it gets so many permits at once. */
  public void acquire(int permits) throws InterruptedException {
    tryAcquire(permits, Clock.MAX_SPAN);
  }

  /** Acquires a permit if one is free and no other client waits. */
  public boolean tryAcquire() {
    return tryAcquire(1);
  }

  /** Acquires so many permits if they are free and no other client waits. */
  public boolean tryAcquire(int permits) {
    return permits == 0 || keep(request(permits, Duration.ZERO).awaitUninterruptibly(), permits);
  }

  /** Waits at most {@code waitTime} for a permit. */
  public boolean tryAcquire(Duration waitTime) throws InterruptedException {
    return tryAcquire(1, waitTime);
  }

  /** Waits at most {@code waitTime} for a permit. */
  public boolean tryAcquire(long waitTime, TimeUnit unit) throws InterruptedException {
    return tryAcquire(1, waitTime, unit);
  }

  /** Waits at most {@code waitTime} for so many permits. */
  public boolean tryAcquire(int permits, long waitTime, TimeUnit unit) throws InterruptedException {
    return tryAcquire(permits, Duration.ofNanos(unit.toNanos(waitTime)));
  }

  /** Waits at most {@code waitTime} for so many permits. */
  public boolean tryAcquire(int permits, Duration waitTime) throws InterruptedException {
    return permits == 0 || keep(request(permits, waitTime).await(), permits);
  }

  private Acquisition request(int permits, Duration timeout) {
    requireNonNegative(permits);
    if (capacity() < 0) {
      throw new IllegalStateException(
          "this client does not know how many permits \""
              + name
              + "\" has: call trySetPermits(n) or getSemaphore(name, n) in every process");
    }
    return new Acquisition(client, name, options.permits(permits, capacity()).timeout(timeout));
  }

  /**
   * Records the permits of a grant. After an error such as {@code OutOfMemoryError}, no code could
   * release them, so the connection is aborted, which frees its locks.
   */
  private boolean keep(Optional<AgentHold> hold, int permits) {
    try {
      hold.ifPresent(granted -> client.permits.add(granted, permits));
    } catch (Error e) {
      client.abort(e);
      throw e;
    }
    return hold.isPresent();
  }

  /** Returns the number of permits as this client knows it, or -1. */
  private int capacity() {
    return client.permits.capacities.getOrDefault(name, initialCapacity);
  }

  /** Releases a permit. See {@link #release(int)}. */
  public void release() {
    release(1);
  }

  /**
   * Releases permits of this client, those of this thread first. Permits that were acquired
   * together return to the store when at most one of them is left.
   *
   * @throws IllegalStateException if this client holds fewer permits
   * @throws LockLostException if one of them was lost
   */
  public void release(int permits) {
    requireNonNegative(permits);
    try {
      takeBack(permits);
    } catch (Error e) {
      client.abort(e);
      throw e;
    }
  }

  private void takeBack(int permits) {
    RuntimeException failure = null;
    for (Runnable step : client.permits.takeBack(name, permits)) {
      try {
        step.run();
      } catch (RuntimeException e) {
        failure = failure == null ? e : failure;
      }
    }
    if (failure != null) {
      throw failure;
    }
  }

  private static void requireNonNegative(int permits) {
    if (permits < 0) {
      throw new IllegalArgumentException("permits must not be negative, got " + permits);
    }
  }
}
