package dev.leasehold.spring.hibernate;

import java.util.IdentityHashMap;
import java.util.Map;
import org.hibernate.LockMode;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;

/** The entities that a session has at a grant, and that its snapshot cannot bring up to date. */
final class OldEntities {
  private final PersistenceContext context;
  private final SessionHistory history;
  private final UnflushedChanges earlier;

  /** For each entity, how often {@code find} had returned it at the grant. */
  private final IdentityHashMap<Object, Long> lookups = new IdentityHashMap<>();

  OldEntities(SessionImplementor session) {
    this.context = session.getPersistenceContextInternal();
    this.history = SessionHistory.of(session);
    this.earlier = new UnflushedChanges(session);

    for (Map.Entry<Object, EntityEntry> each : context.reentrantSafeEntityEntries()) {
      // No other writer can have changed a row that this transaction has inserted or locked.
      EntityEntry entry = each.getValue();
      if (entry.isExistsInDatabase() && !entry.getLockMode().greaterThan(LockMode.READ)) {
        lookups.put(each.getKey(), history.noteOf(entry).lookups);
      }
    }
  }

  /** Returns whether the application has looked up or changed one of them since the grant. */
  boolean wereUsed() {
    return lookups.keySet().stream().filter(this::lacksVersion).anyMatch(this::wasLookedUp)
        || earlier.haveGrown(this::lacksVersion, lookups::containsKey);
  }

  /** Hibernate itself rejects the update of an outdated entity that has a version. */
  private boolean lacksVersion(Object entity) {
    EntityEntry entry = context.getEntry(entity);
    return lookups.containsKey(entity) && entry != null && !entry.getPersister().isVersioned();
  }

  private boolean wasLookedUp(Object entity) {
    return history.noteOf(context.getEntry(entity)).lookups > lookups.getOrDefault(entity, 0L);
  }
}
