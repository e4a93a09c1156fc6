package applications;

import applications.Program.Library;
import applications.Step.Argument;
import applications.Step.Operation;
import applications.Step.Style;
import java.util.ArrayDeque;
import java.util.Collections;
import java.util.Deque;
import java.util.EnumSet;
import java.util.HashSet;
import java.util.Set;
import org.springframework.transaction.annotation.Isolation;

/** Follows a run, and notes which checks apply to it and which {@link Limit}s it has met. */
final class Observer {
  final Set<Limit> limits = EnumSet.noneOf(Limit.class);

  /** The accounts that the program has written without their lock, which no lock can make right. */
  final Set<Long> writtenWithoutLock = new HashSet<>();

  /** Whether a lock has replaced cached data that lacks another connection's commit. */
  boolean hadOutdatedData;

  private final Program program;
  private final Ledger ledger;
  private final Deque<Transaction> transactions = new ArrayDeque<>();
  private final Deque<Held> locks = new ArrayDeque<>();

  /** With open-in-view, the outermost transactions share this session. */
  private final Session requestSession = new Session();

  private boolean hasUsedSharedAccount;
  private boolean hasOtherCommitted;
  private boolean hasFilteredOrBulkUpdated;

  /** Whether a lock has cleared the shared account from the cache of MyBatis. */
  private boolean hasClearedSharedAccount;

  private record Held(long account, boolean isByHand) {}

  /** A JPA session, or the cache of MyBatis. */
  private static final class Session {
    final Set<Long> used = new HashSet<>();

    /** The accounts that an inner transaction has committed while this session was suspended. */
    final Set<Long> committedByInner = new HashSet<>();

    boolean mayLackInnerCommit() {
      return !Collections.disjoint(used, committedByInner);
    }
  }

  private static final class Transaction {
    Session session;
    boolean isRepeatableRead;
    Set<Held> locksAtBegin;
    boolean hasUsedTable;
    boolean hasSnapshotOfFence;
    final Set<Long> written = new HashSet<>();
    final Set<Long> fenced = new HashSet<>();

    /** The accounts whose fence an inner transaction has committed after this one's snapshot. */
    final Set<Long> fencedAfterSnapshot = new HashSet<>();

    /** The number of running sections that were locked after it had used a table. */
    int lateSections;

    /** How many of those began with entities in the session. */
    int lateSectionsWithEntities;

    boolean beganUnderLockOf(long account) {
      return locksAtBegin.stream().anyMatch(held -> held.account() == account);
    }
  }

  Observer(Program program, Ledger ledger) {
    this.program = program;
    this.ledger = ledger;
  }

  void inNewTransaction(Isolation isolation, boolean commits, Runnable body) {
    Transaction transaction = new Transaction();
    boolean isInView = transactions.isEmpty() && program.library() == Library.JPA_WITH_OPEN_IN_VIEW;
    transaction.session = isInView ? requestSession : new Session();
    transaction.locksAtBegin = Set.copyOf(locks);
    transaction.isRepeatableRead =
        isolation == Isolation.REPEATABLE_READ
            || (isolation == Isolation.DEFAULT && program.server().isMariadb());

    transactions.push(transaction);
    body.run();
    transactions.pop();

    if (commits) {
      transactions.stream()
          .filter(outer -> outer.isRepeatableRead && outer.hasUsedTable)
          .forEach(outer -> outer.fencedAfterSnapshot.addAll(transaction.fenced));
    }

    // To a suspended transaction and its session, this one is another writer.
    if (commits && !transaction.written.isEmpty() && !transactions.isEmpty()) {
      transactions.forEach(outer -> outer.session.committedByInner.addAll(transaction.written));
      noteLaterCommit();
    }
  }

  private Session currentSession() {
    return transactions.isEmpty() ? requestSession : transactions.element().session;
  }

  void noteWork(Operation operation, long account, boolean isLocked) {
    currentSession().used.add(account);
    hasUsedSharedAccount |= account == Tables.SHARED_ACCOUNT;
    hasFilteredOrBulkUpdated |=
        operation == Operation.READ_FILTERED || operation == Operation.BULK_UPDATE;

    // The flush of an edit may come after the release.
    if (operation.writes() && (!isLocked || operation == Operation.EDIT)) {
      writtenWithoutLock.add(account);
    }
    if (transactions.peek() instanceof Transaction current) {
      noteIf(current.lateSectionsWithEntities > 0 && operation.writes(), Limit.JOINED_SNAPSHOT);
    }
    if (operation.writes()) {
      transactions.forEach(transaction -> transaction.written.add(account));
    }
    noteStatement(operation.readsWithoutRowLock());
  }

  boolean hasUsedTable() {
    return transactions.peek() instanceof Transaction current && current.hasUsedTable;
  }

  /** Notes that the last work needed no statement, like an empty flush or a cached entity. */
  void noteStillUnused() {
    if (transactions.peek() instanceof Transaction current) {
      current.hasUsedTable = false;
    }
  }

  /** PostgreSQL cannot be asked whether a transaction that has begun has its snapshot. */
  void noteSavepoint() {
    transactions.element().hasUsedTable |= !program.server().isMariadb();
  }

  void noteFence(long account) {
    Transaction current = transactions.element();
    current.fenced.add(account);
    noteIf(
        program.server().isMariadb() && current.fencedAfterSnapshot.contains(account),
        Limit.READ_BEFORE_AN_INNER_FENCE);

    if (current.hasUsedTable) {
      noteSnapshotOfFence();
    }
    noteStatement(/* readsWithoutRowLock= */ true);
  }

  private void noteSnapshotOfFence() {
    Transaction current = transactions.element();
    current.hasSnapshotOfFence |= program.server().isMariadb() && current.isRepeatableRead;
  }

  private void noteStatement(boolean readsWithoutRowLock) {
    if (transactions.peek() instanceof Transaction current) {
      current.hasUsedTable = true;

      boolean readsSnapshot = readsWithoutRowLock || !program.server().isMariadb();
      noteIf(current.lateSections > 0 && readsSnapshot, Limit.JOINED_SNAPSHOT);
    }
  }

  void noteOtherCommit() {
    hasOtherCommitted = true;
    hadOutdatedData |= hasClearedSharedAccount;
    noteLaterCommit();
  }

  private void noteLaterCommit() {
    noteIf(
        transactions.stream().anyMatch(transaction -> transaction.hasSnapshotOfFence),
        Limit.SNAPSHOT_AT_THE_FENCE);
  }

  /** Is called before the lock is acquired. Returns the body to run under it. */
  Runnable noteLock(Step.Lock step, long account, Runnable body) {
    boolean hasEntities = ledger instanceof JpaLedger jpa && jpa.hasEntities();
    Transaction joined = transactions.peek();
    boolean isLate = joined != null && !joined.beganUnderLockOf(account);
    noteSession(step, account, hasEntities);

    Runnable work =
        switch (step.style()) {
          case BLOCK, METHOD, TRANSACTIONAL_METHOD ->
              isLate ? noteLateLock(step, joined, hasEntities, body) : body;
          case FENCED_METHOD -> {
            Held byMethod = new Held(account, /* isByHand= */ false);
            boolean isEarlier = joined != null && !joined.locksAtBegin.contains(byMethod);
            noteIf(isEarlier, Limit.FENCE_IN_AN_EARLIER_TRANSACTION);
            yield () -> afterFence(step, account, hasEntities, body);
          }
        };

    // A failure ends the run, so nothing needs to be undone after one.
    return () -> {
      locks.push(new Held(account, step.style() == Style.BLOCK));
      if (joined == null && step.style().isTransactional()) {
        inNewTransaction(Isolation.DEFAULT, /* commits= */ true, work);
      } else {
        work.run();
      }
      locks.pop();
    };
  }

  private void noteSession(Step.Lock step, long account, boolean hasEntities) {
    boolean hasMybatisCache = program.library() == Library.MYBATIS && hasUsedTable();
    boolean mayLackCommit =
        currentSession().mayLackInnerCommit() || (hasUsedSharedAccount && hasOtherCommitted);
    hadOutdatedData |= (hasEntities || hasMybatisCache) && mayLackCommit;
    hasClearedSharedAccount |= hasMybatisCache && hasUsedSharedAccount;

    if (hasEntities && hasFilteredOrBulkUpdated) {
      limits.add(Limit.FILTERED_OR_BULK_UPDATED_SESSION);
      noteIf(
          !step.style().isTransactional() && transactions.isEmpty(),
          Limit.SECOND_TRANSACTION_OF_A_METHOD);
    }

    if (step.argument() != Argument.ONLY_ID) {
      boolean hasSession = ((JpaLedger) ledger).hasSession() || step.style().isTransactional();
      noteIf(!hasSession, Limit.DETACHED_ARGUMENT_WITHOUT_A_SESSION);
      noteIf(
          transactions.peek() instanceof Transaction current && current.written.contains(account),
          Limit.CHANGED_DETACHED_ARGUMENT);
    }
  }

  /** Notes a lock without a fence in a transaction from before it. */
  private Runnable noteLateLock(
      Step.Lock step, Transaction joined, boolean hasEntities, Runnable body) {
    if (!joined.isRepeatableRead) {
      return body;
    }
    if (!joined.hasUsedTable) {
      // On PostgreSQL, the comparison of entities with their rows is a first statement.
      boolean isCompared = comparesEntities(step, hasEntities) && !program.server().isMariadb();
      joined.hasUsedTable = isCompared;
      joined.hasSnapshotOfFence |= isCompared;
      return body;
    }

    noteIf(step.style() != Style.BLOCK && program.library() != Library.JDBC, Limit.JOINED_SNAPSHOT);

    int withEntities = hasEntities ? 1 : 0;
    return () -> {
      joined.lateSections++;
      joined.lateSectionsWithEntities += withEntities;
      body.run();
      joined.lateSections--;
      joined.lateSectionsWithEntities -= withEntities;
    };
  }

  /** The comparison of entities with their rows follows the fence's write. */
  private void afterFence(Step.Lock step, long account, boolean hasEntities, Runnable body) {
    if (comparesEntities(step, hasEntities)) {
      noteSnapshotOfFence();
    }
    noteFence(account);
    body.run();
  }

  private static boolean comparesEntities(Step.Lock step, boolean hasEntities) {
    return hasEntities || step.argument() != Argument.ONLY_ID;
  }

  private void noteIf(boolean isMet, Limit limit) {
    if (isMet) {
      limits.add(limit);
    }
  }
}
