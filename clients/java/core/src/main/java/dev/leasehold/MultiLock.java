package dev.leasehold;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Several locks as one. They are acquired in the order of their names, so that none deadlock. */
final class MultiLock extends AbstractLeaseLock {
  /** How often all locks are acquired before the call fails, if one is lost each time. */
  private static final int MAX_ROUNDS = 10;

  private final List<SingleLock> locks;

  MultiLock(List<LeaseLock> members) {
    locks =
        members.stream()
            .flatMap(MultiLock::flatten)
            .sorted(Comparator.comparing(SingleLock::getName))
            .toList();
    if (locks.isEmpty()) {
      throw new IllegalArgumentException("a multi-lock needs at least one lock");
    }
  }

  private static Stream<SingleLock> flatten(LeaseLock member) {
    if (member instanceof SingleLock single) {
      return Stream.of(single);
    }
    if (member instanceof MultiLock multi) {
      return multi.locks.stream();
    }
    throw new IllegalArgumentException(member + " is not a lock of a Leasehold client");
  }

  @Override
  boolean enter(Terms terms) throws InterruptedException {
    long until = Clock.after(Clock.now(), terms.timeout());
    // An early lock may be lost during the wait for a later one. Then all are released, and another
    // round begins.
    for (int round = 0; round < MAX_ROUNDS; round++) {
      List<SingleLock> entered = new ArrayList<>();
      try {
        for (SingleLock lock : locks) {
          long left = until == Clock.NEVER ? until : Math.max(until - Clock.now(), 0);
          if (!lock.enterWithoutMaxHold(terms.withTimeout(left))) {
            return false;
          }
          entered.add(lock);
        }

        // The leases start only now, so that the wait does not use them up.
        if (locks.stream().allMatch(lock -> lock.startMaxHold(terms))) {
          // Keeps the finally block from releasing them.
          entered.clear();
          return true;
        }
      } finally {
        unlockAll(entered, SingleLock::backOut);
      }
    }

    throw new LeaseholdException(
        "the locks " + getName() + " expired before they could be used; is the lease too short?");
  }

  @Override
  public void unlock() {
    if (locks.stream().anyMatch(lock -> lock.currentHold().isEmpty())) {
      // Unlocking the others would release locks that the thread has entered separately.
      throw new IllegalMonitorStateException("this thread has not locked all of " + getName());
    }
    List<RuntimeException> errors = unlockAll(locks, SingleLock::unlock);
    if (!errors.isEmpty()) {
      errors.subList(1, errors.size()).forEach(errors.get(0)::addSuppressed);
      throw errors.get(0);
    }
  }

  private static List<RuntimeException> unlockAll(
      List<SingleLock> entered, Consumer<SingleLock> unlock) {
    List<RuntimeException> errors = new ArrayList<>();
    for (int i = entered.size() - 1; i >= 0; i--) {
      try {
        unlock.accept(entered.get(i));
      } catch (RuntimeException e) {
        errors.add(e);
      }
    }
    return errors;
  }

  @Override
  public String getName() {
    return locks.stream().map(SingleLock::getName).collect(Collectors.joining(", ", "[", "]"));
  }

  @Override
  public boolean isLocked() {
    return isHeldByCurrentThread() || locks.stream().allMatch(SingleLock::isLocked);
  }

  @Override
  public boolean isHeldByCurrentThread() {
    return getHoldCount() > 0;
  }

  @Override
  public boolean isHeldByThread(long threadId) {
    return locks.stream().allMatch(lock -> lock.isHeldByThread(threadId));
  }

  @Override
  public int getHoldCount() {
    int count = locks.stream().mapToInt(SingleLock::getHoldCount).min().orElseThrow();
    if (count == 0 && locks.stream().allMatch(lock -> lock.currentHold().isPresent())) {
      // One lock is lost. A caller that unlocks only if it holds the lock will now skip the unlock,
      // so mark the other locks as lost too, or they would be renewed forever.
      locks.stream()
          .flatMap(lock -> lock.lostHold().stream())
          .findFirst()
          .ifPresent(lost -> locks.forEach(lock -> lock.loseWith(lost)));
    }
    return count;
  }

  @Override
  public long remainTimeToLive() {
    return locks.stream().mapToLong(SingleLock::remainTimeToLive).min().orElseThrow();
  }

  @Override
  public boolean forceUnlock() {
    // Not anyMatch, which would stop at the first lock that had a holder.
    return !locks.stream().filter(SingleLock::forceUnlock).toList().isEmpty();
  }

  @Override
  public void fence(Connection connection) throws SQLException {
    List<Fence> fences = locks.stream().flatMap(lock -> lock.beginFence().stream()).toList();

    FenceTable.write(connection, fences);
  }

  @Override
  public Optional<Hold> currentHold() {
    throw new UnsupportedOperationException("each lock of a multi-lock has its own hold and token");
  }
}
