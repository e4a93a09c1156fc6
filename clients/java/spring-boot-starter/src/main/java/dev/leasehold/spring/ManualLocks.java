package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.internal.TransactionHook;
import dev.leasehold.spring.hibernate.JpaSession;
import java.time.Duration;
import java.util.List;
import java.util.function.Supplier;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.core.env.Environment;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.function.SingletonSupplier;

/**
 * Gives each lock that the application takes <em>by hand</em>, through a {@link Leasehold} bean, a
 * {@link ManualSection}. As a post-processor, it installs itself in those beans.
 */
final class ManualLocks implements TransactionHook, BeanPostProcessor, SmartInitializingSingleton {
  private static final Duration WAIT_LIMIT = Duration.ofSeconds(30);
  private static final ScopedValue<Boolean> IS_FOR_METHOD = ScopedValue.newInstance();

  private static final Section NO_SECTION = new Section() {};

  private final JoinedTransactions joined = new JoinedTransactions();
  private final BeanFactory beans;
  private final Supplier<Findings> findings;

  ManualLocks(BeanFactory beans, Environment environment) {
    this.beans = beans;
    this.findings = SingletonSupplier.of(() -> new Findings(environment));
  }

  /** Locks or unlocks for a {@link Locked} method, which looks after its transaction itself. */
  static <T, E extends Throwable> T forMethod(ScopedValue.CallableOp<T, E> step) throws E {
    return ScopedValue.where(IS_FOR_METHOD, true).call(step);
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String beanName) {
    if (bean instanceof Leasehold locks) {
      locks.addListener(this);
    }
    return bean;
  }

  /** Nothing shows at start-up whether the application will take a lock by hand. */
  @Override
  public void afterSingletonsInstantiated() {
    JpaSession.watchAll(beans);
  }

  @Override
  public boolean isByHand() {
    return !IS_FOR_METHOD.isBound();
  }

  @Override
  public Section begin(Hold hold, boolean isNew) {
    // A test's transaction begins before any lock, and says nothing about the application.
    if (TransactionSynchronizationManager.getResourceMap().isEmpty()
        || TestTransactions.isCurrent()) {
      return NO_SECTION;
    }

    List<String> names = List.copyOf(hold.tokens().keySet());

    // A running method has done all of this for the locks that it has.
    if (!isNew && HoldGroup.missing(names, CurrentLock.holds()).isEmpty()) {
      return NO_SECTION;
    }

    boolean hasOldSnapshot = mayReadOldSnapshot(names, isNew);
    Section section = ManualSection.begin(hold, hasOldSnapshot, findings.get());

    // This matters only at REPEATABLE READ, where any earlier statement would have made it old.
    if (isNew && !hasOldSnapshot && canWrite()) {
      OpenTransaction.current().noteUnused();
    }
    return section;
  }

  private static boolean canWrite() {
    return TransactionGuard.isActive()
        && !TransactionSynchronizationManager.isCurrentTransactionReadOnly();
  }

  /** A read-only transaction can lose no update. */
  private boolean mayReadOldSnapshot(List<String> names, boolean isNew) {
    if (!canWrite()) {
      return false;
    }

    return isNew
        ? joined.mayHaveSnapshot()
        : OpenTransaction.current().isOlderThan(names) || SnapshotGuard.isOlderThan(names);
  }

  @Override
  public Duration waitLimit() {
    return WAIT_LIMIT;
  }

  @Override
  public boolean mayBlockOthers() {
    return SuspendedTransactions.mayBlockOthers();
  }
}
