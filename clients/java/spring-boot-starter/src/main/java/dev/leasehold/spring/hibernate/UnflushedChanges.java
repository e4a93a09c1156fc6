package dev.leasehold.spring.hibernate;

import dev.leasehold.spring.hibernate.CollectionRows.Row;
import java.util.Arrays;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import java.util.stream.IntStream;
import org.hibernate.Hibernate;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.type.CompositeType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/**
 * What a session would write at its next flush, at one moment.
 *
 * <p>Hibernate's own dirty check cannot tell a new change from an earlier one. It also cascades,
 * and runs the application's callbacks.
 */
final class UnflushedChanges {
  private record Change(Status status, List<Object> values) {}

  private final SessionImplementor session;
  private final PersistenceContext context;
  private final ColumnValues columns;
  private final IdentityHashMap<Object, Change> entities = new IdentityHashMap<>();
  private final IdentityHashMap<PersistentCollection<?>, List<Row>> collections =
      new IdentityHashMap<>();

  UnflushedChanges(SessionImplementor session) {
    this.session = session;
    this.context = session.getPersistenceContextInternal();
    this.columns = new ColumnValues(session);

    for (Map.Entry<Object, EntityEntry> each : context.reentrantSafeEntityEntries()) {
      Object entity = each.getKey();
      EntityEntry entry = each.getValue();
      if (Hibernate.isInitialized(entity) && awaitsFlush(entity, entry)) {
        Object[] values = ManagedEntity.copyValues(session, entity, entry);
        entities.put(entity, new Change(entry.getStatus(), Arrays.asList(values)));
      }
    }
    context.forEachCollectionEntry(this::addIfModified, /* concurrent= */ true);
  }

  private boolean awaitsFlush(Object entity, EntityEntry entry) {
    if (entry.getStatus() != Status.MANAGED) {
      return entry.getStatus() == Status.DELETED;
    }

    Object[] loaded = entry.getLoadedState();
    return !entry.isExistsInDatabase()
        || (loaded != null && differ(entry, loaded, entry.getPersister().getValues(entity)));
  }

  private void addIfModified(PersistentCollection<?> collection, CollectionEntry entry) {
    if (entry.getLoadedPersister() == null) {
      return;
    }

    CollectionRows rows = new CollectionRows(session, entry.getLoadedPersister());
    if (rows.isModified(collection)) {
      collections.put(collection, rows.copyOf(collection));
    }
  }

  /** Returns whether the session now has a change that it did not have then. */
  boolean haveGrown() {
    return haveGrown(_ -> true, _ -> true);
  }

  /** Counts only the columns of some entities, and the collections of some owners. */
  boolean haveGrown(Predicate<Object> isEntity, Predicate<Object> isOwner) {
    UnflushedChanges now = new UnflushedChanges(session);

    return now.entities.entrySet().stream()
            .filter(each -> isEntity.test(each.getKey()))
            .anyMatch(each -> lacks(each.getKey(), each.getValue()))
        || now.collections.entrySet().stream()
            .filter(each -> isOwner.test(each.getKey().getOwner()))
            .anyMatch(each -> lacksRows(each.getKey(), each.getValue()));
  }

  private boolean lacks(Object entity, Change change) {
    Change earlier = entities.get(entity);

    return earlier == null
        || earlier.status() != change.status()
        || differ(context.getEntry(entity), earlier.values().toArray(), change.values().toArray());
  }

  private boolean lacksRows(PersistentCollection<?> collection, List<Row> current) {
    List<Row> earlier = collections.get(collection);
    CollectionRows rows =
        new CollectionRows(session, context.getCollectionEntry(collection).getLoadedPersister());

    // A new member may have no ID yet, which the comparison goes by.
    return earlier == null
        || earlier.size() != current.size()
        || !rows.isSame(earlier, current, /* mayBeRounded= */ false);
  }

  private boolean differ(EntityEntry entry, Object[] earlier, Object[] current) {
    Type[] types = entry.getPersister().getPropertyTypes();

    return IntStream.range(0, types.length)
        .filter(i -> !ManagedEntity.isVirtual(types[i]) && ManagedEntity.isFetched(current[i]))
        .anyMatch(
            i -> !ManagedEntity.isFetched(earlier[i]) || differs(types[i], earlier[i], current[i]));
  }

  /** Unlike a column's value, a collection differs if the application has assigned another. */
  @SuppressWarnings("ReferenceEquality")
  private boolean differs(Type type, @Nullable Object earlier, @Nullable Object current) {
    if (type.isCollectionType()) {
      return earlier != current;
    }
    if (!(type instanceof CompositeType embedded) || type.isAssociationType()) {
      return !columns.isSame(type, earlier, current);
    }

    Type[] types = embedded.getSubtypes();
    Object[] before = columns.partsOf(embedded, earlier);
    Object[] after = columns.partsOf(embedded, current);
    return IntStream.range(0, types.length).anyMatch(i -> differs(types[i], before[i], after[i]));
  }
}
