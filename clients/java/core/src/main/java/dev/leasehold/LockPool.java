package dev.leasehold;

import java.util.Collection;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * Several locks, of which a caller acquires any one. {@link Hold#member} says which.
 *
 * <pre>{@code
 * LockPool accounts = locks.getPool("test-account", List.of("tester-1", "tester-2"));
 * Report report = accounts.withLock(hold -> runTestsAs(hold.member().orElseThrow()));
 * }</pre>
 *
 * <p>A <em>member</em> is the plain mutex {@code POOL:MEMBER}, with its own tokens, and the pool's
 * options apply to it. A pool is thread-safe and not re-entrant: a second acquire takes a second
 * member.
 */
public final class LockPool {
  private static final int MAX_MEMBERS = 4096;

  private final Client client;
  private final String name;
  private final List<String> members;
  private final LockOptions options;

  /** How many members an acquire takes as a set, or 0 for a single member. */
  private final int count;

  LockPool(Client client, String name, Collection<String> members, LockOptions options) {
    this.client = client;
    this.name = name;
    this.members = List.copyOf(new LinkedHashSet<>(members));
    this.options = options.withoutKind();
    this.count = 0;
    requireSize(this.members.size());
  }

  private LockPool(LockPool pool, int count) {
    this.client = pool.client;
    this.name = pool.name;
    this.members = pool.members;
    this.options = pool.options;
    this.count = count;
  }

  static void requireSize(int size) {
    if (size < 1 || size > MAX_MEMBERS) {
      throw new IllegalArgumentException("a pool has 1 to 4,096 members, not " + size);
    }
  }

  /** Returns the name of the pool. */
  public String getName() {
    return name;
  }

  /** Returns the members, without duplicates. */
  public List<String> getMembers() {
    return members;
  }

  /**
   * Returns a view of this pool in which each acquire takes {@code count} members at once. It holds
   * none while it waits, so it cannot deadlock. The hold is that of a set of locks, and {@link
   * Hold#members} says which.
   *
   * @throws IllegalArgumentException unless {@code count} is from 1 to the number of members
   */
  public LockPool several(int count) {
    if (count < 1 || count > members.size()) {
      throw new IllegalArgumentException(
          "invalid count "
              + count
              + ": expected 1 to "
              + members.size()
              + ", the size of the pool");
    }
    return new LockPool(this, count);
  }

  /**
   * Waits for a member, calls {@code work}, and releases the member however it ends. See {@link
   * Leasehold#withLock(String, LockOptions, HoldFunction)}.
   */
  public <T extends @Nullable Object, E extends Exception> T withLock(HoldFunction<T, E> work)
      throws E, InterruptedException {
    return newWait(options).withHold(work);
  }

  /**
   * Waits for a member without blocking, and holds it until the stage of {@code work} completes.
   * See {@link Leasehold#withLockAsync}.
   */
  public <T extends @Nullable Object> CompletableFuture<T> withLockAsync(
      Function<? super Hold, ? extends CompletionStage<T>> work) {
    return new AsyncScope<T>(work).start(newWait(options));
  }

  /**
   * Waits for a member.
   *
   * @throws LockBusyException if other owners held all members until the timeout
   * @throws UnavailableException if the store was down at the timeout
   * @throws InterruptedException if the thread was interrupted; no member is then held
   */
  public Hold acquire() throws InterruptedException {
    Acquisition wait = newWait(options);
    return wait.await().orElseThrow(wait::busy);
  }

  /**
   * Acquires a member, or returns nothing if other owners hold them all. This waits only if the
   * options have a timeout.
   *
   * @throws UnavailableException if the store was down at the timeout
   */
  public Optional<Hold> tryAcquire() throws InterruptedException {
    return newWait(options.bounded()).await().map(hold -> hold);
  }

  /**
   * Does what {@link #acquire} does, without blocking. Prefer {@link #withLockAsync}, for the
   * reason that {@link Leasehold#acquireAsync(String, LockOptions)} gives.
   */
  public CompletableFuture<Hold> acquireAsync() {
    Acquisition wait = newWait(options);
    return wait.async(hold -> hold.orElseThrow(wait::busy));
  }

  /** Does what {@link #tryAcquire} does, without blocking. */
  public CompletableFuture<Optional<Hold>> tryAcquireAsync() {
    return newWait(options.bounded()).async(granted -> granted.map(Hold.class::cast));
  }

  private Acquisition newWait(LockOptions waitOptions) {
    return Acquisition.ofAny(client, name, members, count, waitOptions);
  }

  @Override
  public String toString() {
    return "LockPool[" + name + "]";
  }
}
