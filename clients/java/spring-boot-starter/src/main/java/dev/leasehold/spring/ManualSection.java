package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.LockLostException;
import dev.leasehold.internal.TransactionHook.Keeper;
import dev.leasehold.internal.TransactionHook.Section;
import dev.leasehold.spring.hibernate.JpaSession;
import dev.leasehold.spring.hibernate.OldData;
import java.util.ArrayList;
import java.util.List;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The work under a lock that was taken by hand. It begins with current data, and its transaction
 * keeps the lock if it has written.
 *
 * <p>A snapshot from before the lock cannot be renewed. The work then fails once it reads that
 * snapshot, or writes after it has looked up or changed an entity of that age.
 */
final class ManualSection implements Section {
  private static final String OLD_SNAPSHOT =
      "its transaction began before the lock, and at REPEATABLE READ it reads a snapshot from"
          + " before the lock, so an update can be lost: take the lock before the transaction, or"
          + " give that READ_COMMITTED";

  private final Hold hold;
  private final Findings findings;
  private final List<JpaSession> sessions = JpaSession.all();
  private final @Nullable OpenTransaction transaction =
      TransactionGuard.isActive() ? OpenTransaction.current() : null;
  private final boolean isReadOnly =
      TransactionSynchronizationManager.isCurrentTransactionReadOnly();

  private final List<Runnable> refreshEndings = new ArrayList<>();
  private List<BooleanSupplier> entityChanges = List.of();
  private List<BooleanSupplier> usesOfOldEntities = List.of();

  private boolean hasOldSnapshot;
  private boolean hasWritten;

  private ManualSection(Hold hold, Findings findings) {
    this.hold = hold;
    this.findings = findings;
  }

  static ManualSection begin(Hold hold, boolean hasOldSnapshot, Findings findings) {
    ManualSection section = new ManualSection(hold, findings);

    MybatisSessions.clearCaches();
    if (hasOldSnapshot) {
      section.hasOldSnapshot = true;
      section.usesOfOldEntities =
          section.sessions.stream().map(JpaSession::watchOldEntities).toList();
    } else {
      section.refresh();
    }

    section.watchWrites();
    return section;
  }

  private void refresh() {
    for (JpaSession session : sessions) {
      session.endImplicitTransaction();
      refreshEndings.add(session.limitRefresh());

      try {
        session.refreshByHand(Findings.BY_HAND, this::report, findings::advise);
      } catch (RuntimeException e) {
        endRefresh();
        throw e;
      }
    }
  }

  private void endRefresh() {
    refreshEndings.forEach(Runnable::run);
  }

  private void watchWrites() {
    if (transaction == null || isReadOnly) {
      return;
    }

    entityChanges = sessions.stream().map(JpaSession::watchChanges).toList();
    transaction.add(this);
    if (hasOldSnapshot) {
      transaction.addLateLocks(hold.tokens().keySet());
    }
  }

  /** Another thread may have released the hold, or its lease may have ended the work. */
  boolean isAbandoned() {
    try {
      hold.check();
      return false;
    } catch (LockLostException e) {
      return true;
    }
  }

  void onStatement(String sql) {
    boolean mayWrite = Statements.mayWrite(sql);
    hasWritten |= mayWrite;

    boolean readsSnapshot =
        hasOldSnapshot && (!JoinedTransactions.HAS_JDBC || JoinedConnections.readsSnapshot(sql));
    if (readsSnapshot || (mayWrite && hasUsedOldEntity())) {
      reject(OLD_SNAPSHOT);
    }
  }

  private boolean hasUsedOldEntity() {
    return usesOfOldEntities.stream().anyMatch(BooleanSupplier::getAsBoolean);
  }

  /** The fence fails by itself if the snapshot lacks the commit of an earlier holder. */
  @Override
  public void onFence() {
    if (hasOldSnapshot) {
      hasOldSnapshot = false;
      usesOfOldEntities = List.of();
      refresh();
    }
  }

  @Override
  public void end(Keeper keeper) {
    try (Scope _ = this::endRefresh) {
      if (transaction != null && !isReadOnly && !transaction.hasCompleted()) {
        transaction.remove(this);
        keepIfWritten(transaction, keeper);
      }
    }
  }

  private void keepIfWritten(OpenTransaction open, Keeper keeper) {
    boolean mayHaveWritten =
        hasWritten
            || open.mayMissWrites()
            || entityChanges.stream().anyMatch(BooleanSupplier::getAsBoolean);
    if (!mayHaveWritten) {
      return;
    }

    open.keep(keeper);
    if (hasUsedOldEntity()) {
      reject(OLD_SNAPSHOT);
    }
  }

  private void report(OldData data) {
    if (data.isUsed()) {
      reject(data.reason());
    } else {
      findings.reportSuspicionByHand(data.reason());
    }
  }

  private void reject(String reason) {
    try {
      findings.reportMistakeByHand(hold.name(), reason);
    } catch (IllegalStateException e) {
      if (transaction != null) {
        transaction.failCommit(e);
      }
      throw e;
    }
  }
}
