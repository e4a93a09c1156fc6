package dev.leasehold.spring.hibernate;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.function.BooleanSupplier;
import org.hibernate.SessionEventListener;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.PersistenceContext;

/**
 * Runs the steps that a refresh leaves for later. They share one listener per session, since
 * Hibernate never removes a listener.
 */
@SuppressWarnings("serial") // Hibernate does not serialize a session's listeners
final class SessionHooks implements SessionEventListener {
  private record Guard(Object entity, BooleanSupplier isModified, String subject) {}

  /** The start of a refresh that ends before its transaction. */
  static final class Mark {
    private final int earlierSteps;
    private boolean hasEnded;

    private Mark(int earlierSteps) {
      this.earlierSteps = earlierSteps;
    }
  }

  private final PersistenceContext context;
  private final List<Guard> guards = new ArrayList<>();
  private final List<Runnable> flushSteps = new ArrayList<>();
  private final Deque<Runnable> completionSteps = new ArrayDeque<>();
  private final Deque<Mark> marks = new ArrayDeque<>();
  private final IdentityHashMap<PersistentCollection<?>, StandIn> standIns =
      new IdentityHashMap<>();

  SessionHooks(PersistenceContext context) {
    this.context = context;
  }

  /**
   * The caller may still have an object that Hibernate no longer saves. A change to it must fail
   * rather than vanish, also in a later transaction of the session.
   */
  void rejectFlushIf(Object entity, BooleanSupplier isModified, String subject) {
    guards.add(new Guard(entity, isModified, subject));
  }

  /** Adds a step that runs before each flush of the current transaction. */
  void beforeFlush(Runnable step) {
    flushSteps.add(step);
  }

  /** Adds a step that runs after the commit or rollback. The newest step runs first. */
  void afterTransaction(Runnable step) {
    completionSteps.push(step);
  }

  /** Notifies a stand-in of its replacement's events, and gives it back with the other steps. */
  void add(StandIn standIn, PersistentCollection<?> replacement) {
    standIns.put(replacement, standIn);

    afterTransaction(() -> {
      standIns.remove(replacement);
      standIn.giveBack();
    });
  }

  void onLazyLoad(PersistentCollection<?> collection) {
    StandIn standIn = standIns.get(collection);
    if (standIn != null) {
      standIn.onLazyLoad();
    }
  }

  Mark mark() {
    marks.push(new Mark(completionSteps.size()));
    return marks.element();
  }

  /**
   * Runs the steps that were added since a mark. If locks are released out of order, those of the
   * first one wait for the second, whose refresh has relied on them.
   *
   * @param flush saves the changes to the stand-ins, which a caller gets back as saved
   */
  void end(Mark mark, Runnable flush) {
    mark.hasEnded = true;

    while (!marks.isEmpty() && marks.element().hasEnded) {
      int earlierSteps = marks.pop().earlierSteps;
      if (completionSteps.size() > earlierSteps
          && standIns.values().stream().anyMatch(StandIn::awaitsFlush)) {
        flush.run();
      }

      while (completionSteps.size() > earlierSteps) {
        Internals.require(completionSteps.pop());
      }
    }
  }

  @Override
  public void partialFlushStart() {
    flushStart();
  }

  @Override
  public void flushStart() {
    flushSteps.forEach(Internals::require);
    List.copyOf(standIns.values()).forEach(standIn -> Internals.require(standIn::noteChanges));

    // An entity that has left the session, as after a rollback, no longer matters.
    guards.removeIf(guard -> !context.isEntryFor(guard.entity()));
    for (Guard guard : guards) {
      if (guard.isModified().getAsBoolean()) {
        throw ManagedEntity.conflict(guard.subject());
      }
    }
  }

  /** Runs the steps that wait for the end of the transaction, and drops those for its flushes. */
  @Override
  public void transactionCompletion(boolean isCommitted) {
    List<Runnable> steps = List.copyOf(completionSteps);
    completionSteps.clear();
    flushSteps.clear();
    marks.clear();

    steps.forEach(Internals::require);
  }
}
