package dev.leasehold;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * One grant of a lock. It belongs to no thread, and all its methods are thread-safe.
 *
 * <p>A hold lasts until it is released, it is lost, or the process exits. Garbage collection never
 * releases it. Released and lost are final.
 */
public interface Hold extends AutoCloseable {
  /** Returns the name of the lock; of several locks, the first; of a pool, {@code POOL:MEMBER}. */
  String name();

  /**
   * Returns the member if a {@link LockPool} granted a single one, and otherwise nothing. A resumed
   * hold has only the member's full {@link #name}.
   */
  default Optional<String> member() {
    return Optional.empty();
  }

  /**
   * Returns the members that {@link LockPool#several} has granted, sorted as text. The list is
   * empty for other locks, and for a resumed hold, whose {@link #tokens} have the full names.
   */
  default List<String> members() {
    return List.of();
  }

  /** Returns the fencing token, which is larger than that of every earlier grant of this lock. */
  long token();

  /** Returns the fencing token of each lock of this hold, by name. */
  Map<String, Long> tokens();

  /**
   * Returns the fence of each lock of this hold, by name.
   *
   * @throws InvalidRequestException for a reader, or a holder of only some permits
   */
  Map<String, Fence> fences();

  /**
   * Makes the connection's transaction safe from stale holders. Call it before the first read. It
   * runs one statement per lock on the {@link FenceTable}, or three on MySQL and MariaDB, and newer
   * holders then wait until the transaction ends. Roll back after any exception.
   *
   * @throws LockLostException with {@link LossReason#STALE} if a newer holder has written
   * @throws InvalidRequestException in auto-commit mode, without the table, or for a reader or a
   *     holder of only some permits. On MySQL and MariaDB, also if the transaction has read data
   *     before an earlier holder's commit
   * @throws UnsupportedRequestException if the database is unknown
   * @throws SQLException for any other error of the database, such as a timeout
   */
  default void fence(Connection connection) throws SQLException {
    FenceTable.write(connection, fences().values());
  }

  /**
   * Returns the string at {@code key} in Redis, which rejects stale holders.
   *
   * @throws InvalidRequestException if this hold has several locks, or cannot {@link #fence}
   */
  default FencedValue fenceValue(FencedValue.Eval redis, String key) {
    if (tokens().size() > 1) {
      throw new InvalidRequestException(
          "this hold has several locks: name the one that protects " + key);
    }
    return fenceValue(redis, key, name());
  }

  /** Returns the string at {@code key} in Redis, which one of this hold's locks protects. */
  default FencedValue fenceValue(FencedValue.Eval redis, String key, String lock) {
    Fence fence = fences().get(lock);
    if (fence == null) {
      throw new InvalidRequestException("this hold does not have the lock \"" + lock + "\"");
    }
    return new FencedValue(redis, key, fence);
  }

  /** Returns whether the lock is certainly held now. This reads only the clock. */
  boolean isHeld();

  /** Returns how long the lock is certainly held even if no renewal succeeds, or zero. */
  Duration remaining();

  /**
   * Returns normally if the lock is certainly held now. Call it before each step that needs the
   * lock. It reads only the clock, except after a pause of the JVM past the deadline, when it asks
   * the agent and waits at most 200 ms.
   *
   * @throws LockLostException if the hold was lost or released
   */
  void check();

  /**
   * Adds a callback that runs once, on a background thread, if the hold is lost or was lost
   * already.
   */
  void onLost(Consumer<? super LockLostException> callback);

  /**
   * Replaces the lease, the limit on the whole hold: it now expires this long from now.
   *
   * @throws LockLostException if the hold was lost or released
   */
  void extend(Duration lease);

  /**
   * Replaces the minimum hold: after a release, the lock stays in cooldown until this long from
   * now.
   *
   * @throws LockLostException if the hold was lost or released
   */
  void setMinHold(Duration minHold);

  /**
   * Ends this hold without a loss, but keeps the lock in cooldown until its lease is over, even if
   * this process exits.
   *
   * <p>A hold that cannot release its lock, such as that of a re-entered lock, does what {@link
   * #letExpireOnRelease} does, so the outer code keeps the lock.
   *
   * @throws IllegalStateException if the hold has no lease
   * @throws LockLostException if the hold was lost or released
   */
  void letExpire();

  /**
   * Keeps this hold, and lengthens its minimum hold to the current end of its lease. After a
   * release or the exit of this process, the lock stays in cooldown until then.
   *
   * @throws IllegalStateException if the hold has no lease
   * @throws LockLostException if the hold was lost or released
   */
  void letExpireOnRelease();

  /**
   * Ends this hold, but keeps the lock for at least {@code ttl} (400 ms to 24 hours), even if this
   * process exits. A later {@link #release} or {@code unlock()} does nothing to the lock.
   *
   * @return a ticket for {@link Leasehold#resume}. It contains no credentials, but any process that
   *     has it acts as the holder
   * @throws LockLostException if the hold was lost or released
   * @throws InvalidRequestException if {@code ttl} is out of range, or a thread has entered the
   *     lock more than once; the hold then stays held. Also if it has over 100 names; it is then
   *     released
   * @throws UnsupportedRequestException if the client has a fallback; the hold stays held
   * @throws UnavailableException if the store did not confirm it; the lock is then released
   */
  String detach(Duration ttl);

  /**
   * Releases the lock, whether or not the thread is interrupted. Later calls do nothing.
   *
   * @throws LockLostException if the hold was lost, so that the work may have overlapped with
   *     another holder's
   */
  void release();

  /** Does what {@link #release} does, without blocking. Cancelling the future has no effect. */
  CompletableFuture<Void> releaseAsync();

  /** Does what {@link #release} does. */
  @Override
  default void close() {
    release();
  }
}
