package dev.leasehold.shedlock;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.Objects.requireNonNull;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LeaseholdException;
import dev.leasehold.LockLostException;
import dev.leasehold.LockOptions;
import java.time.Duration;
import java.util.Optional;
import java.util.function.UnaryOperator;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/**
 * Keeps ShedLock's locks in any store of Leasehold.
 *
 * <p>{@code lockAtMostFor} becomes the option {@code lease}, which in this client is a limit on the
 * whole hold that no renewal extends. {@code lockAtLeastFor} becomes {@code minHold}, which keeps a
 * released lock in cooldown. Both count from the grant, or from {@code extend}, and do not depend
 * on the hosts' wall clocks.
 */
public final class LeaseholdLockProvider implements ExtensibleLockProvider {
  private static final System.Logger LOG = System.getLogger("dev.leasehold.shedlock");

  /**
   * The shortest lease that is requested together with the lock. A shorter one could be over before
   * this process has read the grant, so {@code begin} applies such a lease after the grant.
   */
  private static final Duration MIN_INITIAL_LEASE = Duration.ofSeconds(1);

  /** ShedLock allows a {@code lockAtMostFor} of zero, but a lease must be positive. */
  private static final Duration MIN_LEASE = Duration.ofMillis(1);

  /**
   * {@code lockAtMostFor} may be below the 400 ms that a TTL needs at least. This is the same lower
   * bound that the client applies when it derives a TTL from a lease.
   */
  private static final Duration MIN_TTL = Duration.ofSeconds(3);

  /** The client derives the TTL from a lease that is longer than this. */
  private static final Duration DEFAULT_TTL = Duration.ofSeconds(30);

  private final Leasehold locks;
  private final UnaryOperator<LockOptions> customizer;

  /** Creates a provider. It does not close the client. */
  public LeaseholdLockProvider(Leasehold locks) {
    this(locks, UnaryOperator.identity());
  }

  /**
   * Creates a provider that passes the options of each lock through {@code customizer}, such as
   * {@code LockOptions::interruptOnLoss}.
   */
  public LeaseholdLockProvider(Leasehold locks, UnaryOperator<LockOptions> customizer) {
    this.locks = requireNonNull(locks, "locks");
    this.customizer = requireNonNull(customizer, "customizer");
  }

  /**
   * Acquires the lock if it is free.
   *
   * @return nothing only if another owner holds the lock, or it is in cooldown
   * @throws LockException if the store is unavailable or rejects the lock
   */
  @Override
  public Optional<SimpleLock> lock(LockConfiguration configuration) {
    try {
      return locks
          .tryAcquire(configuration.getName(), options(configuration))
          .map(hold -> begin(hold, configuration));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException("interrupted while locking \"" + configuration.getName() + "\"", e);
    } catch (LeaseholdException e) {
      throw new LockException(e);
    }
  }

  private LockOptions options(LockConfiguration configuration) {
    Duration atMost = configuration.getLockAtMostFor();
    LockOptions options =
        LockOptions.defaults()
            .lease(longer(atMost, MIN_INITIAL_LEASE))
            .minHold(configuration.getLockAtLeastFor());

    // The TTL is how long the lock survives without a renewal, as during an outage of the store.
    // ShedLock does not stop a job whose lock is lost, so the TTL must equal lockAtMostFor. A long
    // one is left to the client, which shortens it only if the store has a lower limit.
    if (atMost.compareTo(DEFAULT_TTL) <= 0) {
      options = options.ttl(longer(atMost, MIN_TTL));
    }
    return customizer.apply(options);
  }

  private static SimpleLock begin(Hold hold, LockConfiguration configuration) {
    hold.onLost(loss -> LOG.log(WARNING, loss.getMessage() + "; its job may still be running"));
    if (configuration.getLockAtMostFor().compareTo(MIN_INITIAL_LEASE) < 0) {
      try {
        // Despite its name, `extend` replaces the lease, and here shortens it.
        hold.extend(longer(configuration.getLockAtMostFor(), MIN_LEASE));
      } catch (LockLostException expired) {
        // ShedLock's providers return a lock however soon it expires, so this one does too. The
        // callback above logs the loss.
      }
    }
    return new HeldLock(hold, configuration);
  }

  private static Duration longer(Duration first, Duration second) {
    return first.compareTo(second) > 0 ? first : second;
  }

  private static final class HeldLock extends AbstractSimpleLock {
    private final Hold hold;

    HeldLock(Hold hold, LockConfiguration configuration) {
      super(configuration);
      this.hold = hold;
    }

    @Override
    protected void doUnlock() {
      try {
        hold.release();
      } catch (LockLostException lost) {
        // The callback from `begin` logs the loss. It is not thrown, since ShedLock unlocks in a
        // `finally`, where an exception would mask the job's own.
      }
    }

    @Override
    protected Optional<SimpleLock> doExtend(LockConfiguration next) {
      try {
        hold.extend(longer(next.getLockAtMostFor(), MIN_LEASE));
        hold.setMinHold(next.getLockAtLeastFor());
        return Optional.of(new HeldLock(hold, next));
      } catch (LockLostException lost) {
        // After `extend`, ShedLock forbids an unlock of this object, and the caller gets no new
        // one. So the lost hold must be released here.
        doUnlock();
        return Optional.empty();
      } catch (LeaseholdException e) {
        throw new LockException(e);
      }
    }
  }
}
