package dev.leasehold.spring.hibernate;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.function.BooleanSupplier;
import org.hibernate.SessionEventListener;
import org.hibernate.engine.spi.PersistenceContext;

/**
 * Runs the steps that a refresh leaves for later. They share one listener per session, since
 * Hibernate never removes a listener.
 */
@SuppressWarnings("serial") // Hibernate does not serialize a session's listeners
final class SessionHooks implements SessionEventListener {
  private record Guard(Object entity, BooleanSupplier isModified, String subject) {}

  private final PersistenceContext context;
  private final List<Guard> guards = new ArrayList<>();
  private final List<Runnable> flushSteps = new ArrayList<>();
  private final Deque<Runnable> completionSteps = new ArrayDeque<>();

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

  @Override
  public void partialFlushStart() {
    flushStart();
  }

  @Override
  public void flushStart() {
    flushSteps.forEach(Internals::require);

    // An entity that has left the session, as after a rollback, no longer matters.
    guards.removeIf(guard -> !context.isEntryFor(guard.entity()));
    for (Guard guard : guards) {
      if (guard.isModified().getAsBoolean()) {
        throw ManagedEntity.conflict(guard.subject());
      }
    }
  }

  @Override
  public void transactionCompletion(boolean isCommitted) {
    complete();
  }

  /** Runs the steps that wait for the end of the transaction, and drops those for its flushes. */
  void complete() {
    List<Runnable> steps = List.copyOf(completionSteps);
    completionSteps.clear();
    flushSteps.clear();

    steps.forEach(Internals::require);
  }
}
