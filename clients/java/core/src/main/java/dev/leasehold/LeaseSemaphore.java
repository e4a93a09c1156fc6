package dev.leasehold;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;

/**
 * A fair, distributed semaphore with the method names of Redisson's {@code RSemaphore}.
 *
 * <p>Permits belong to the client that acquired them: any of its threads may release them, and they
 * return by themselves if the process dies. The store knows the number of permits only while some
 * are in use, so each client must name it, by {@link Leasehold#getSemaphore(String, int)} or {@link
 * #trySetPermits}.
 */
public final class LeaseSemaphore {
  /** What all objects for one semaphore of a client share. */
  static final class Shared {
    /** Negative until it is set. */
    final AtomicInteger capacity = new AtomicInteger(-1);

    final ReentrantLock lock = new ReentrantLock();
    final List<Grant> grants = new ArrayList<>();
  }

  private static final class Grant {
    final Thread thread = Thread.currentThread();
    final AgentHold hold;

    /** How many of the hold's permits the user has not released. */
    int open;

    Grant(AgentHold hold, int permits) {
      this.hold = hold;
      this.open = permits;
    }
  }

  private final Client client;
  private final String name;
  private final LockOptions options;
  private final Shared shared;

  LeaseSemaphore(Client client, String name, LockOptions options, Shared shared) {
    this.client = client;
    this.name = name;
    this.options = options.withoutKind();
    this.shared = shared;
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
    return shared.capacity.compareAndSet(-1, inUse > 0 ? inUse : permits) && inUse == 0;
  }

  /**
   * Changes the number of permits, for this client and for as long as the semaphore is in use. No
   * holder loses a permit, and one that acquired all permits at once gets the new ones too. A
   * semaphore of one permit is a mutex in the store, so a change from one permit takes effect once
   * it is free, and a change to one is refused while it is in use.
   */
  public void addPermits(int permits) {
    LockInfo info = client.inspect(name);
    int before =
        info.permits() > 0 ? info.permits() : Math.max(shared.capacity.get(), capacityInUse(info));
    int capacity = Math.addExact(before, permits);
    if (capacity < 1) {
      throw new IllegalArgumentException("a semaphore needs at least one permit, not " + capacity);
    }
    if (info.permits() > 0) {
      client.ask("\"do\":\"resize\",\"name\":" + Json.quote(name) + ",\"permits\":" + capacity);
    }
    shared.capacity.set(capacity);
  }

  /** Asks the store how many permits are free. This is negative after a reduction. */
  public int availablePermits() {
    LockInfo info = client.inspect(name);
    int inUse = capacityInUse(info);
    int capacity = inUse > 0 ? inUse : Math.max(shared.capacity.get(), 0);
    return capacity - info.holders().stream().mapToInt(ClaimInfo::permits).sum();
  }

  private static int capacityInUse(LockInfo info) {
    return Math.max(info.permits(), info.holders().isEmpty() ? 0 : 1);
  }

  /** Acquires all free permits without waiting, and returns their number. */
  public int drainPermits() {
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
    tryAcquire(permits, Clock.LONGEST);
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
    if (shared.capacity.get() < 0) {
      throw new IllegalStateException(
          "this client does not know how many permits \""
              + name
              + "\" has: call trySetPermits(n) or getSemaphore(name, n) in every process");
    }
    return new Acquisition(
        client, name, options.permits(permits, shared.capacity.get()).timeout(timeout));
  }

  private boolean keep(Optional<AgentHold> hold, int permits) {
    shared.lock.lock();
    try {
      hold.ifPresent(it -> shared.grants.add(new Grant(it, permits)));
      return hold.isPresent();
    } finally {
      shared.lock.unlock();
    }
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
    RuntimeException failure = null;
    for (Runnable step : takeBack(permits)) {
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

  /** Counts permits as released, and returns the requests that tell the store. */
  private List<Runnable> takeBack(int permits) {
    shared.lock.lock();
    try {
      int held = shared.grants.stream().mapToInt(grant -> grant.open).sum();
      if (held < permits) {
        throw new IllegalStateException(
            "cannot release %d permits of \"%s\": this client holds %d"
                .formatted(permits, name, held));
      }
      Thread self = Thread.currentThread();
      List<Runnable> steps = new ArrayList<>();
      for (int rest = permits; rest > 0; ) {
        // Of other threads' grants, lost ones go first: a live one may still protect work.
        Comparator<Grant> order = Comparator.comparing(it -> it.thread != self);
        Grant grant =
            shared.grants.stream().min(order.thenComparing(it -> it.hold.isHeld())).orElseThrow();
        int count = Math.min(rest, grant.open);
        rest -= count;
        grant.open -= count;
        if (grant.open == 0) {
          shared.grants.remove(grant);
          steps.add(grant.hold::release);
        } else if (grant.open == 1) {
          steps.add(() -> downgrade(grant.hold));
        }
      }
      return steps;
    } finally {
      shared.lock.unlock();
    }
  }

  private static void downgrade(AgentHold hold) {
    try {
      hold.downgrade();
    } catch (LockLostException e) {
      // Another thread may have released the last permit meanwhile.
      if (e.reason() != LossReason.RELEASED) {
        throw e;
      }
    }
  }

  private static void requireNonNegative(int permits) {
    if (permits < 0) {
      throw new IllegalArgumentException("permits must not be negative, got " + permits);
    }
  }
}
