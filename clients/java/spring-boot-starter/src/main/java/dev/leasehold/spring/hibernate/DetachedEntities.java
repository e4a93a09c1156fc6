package dev.leasehold.spring.hibernate;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import org.hibernate.Hibernate;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.CompositeType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/**
 * Compares the detached arguments of a call with the database, since no refresh can reach them.
 *
 * <p>An entity that equals its row is as good as one that was loaded under the lock. That includes
 * its loaded collections and the entities that it has loaded, which the method may save with it.
 */
final class DetachedEntities {
  private final SessionImplementor session;
  private final ColumnValues columns;
  private final List<Object> arguments = new ArrayList<>();
  private final Set<Object> found = Collections.newSetFromMap(new IdentityHashMap<>());

  /** A property, or a part of an embedded value, beside that of the entity's stored copy. */
  private record Pair(
      EntityPersister owner, Type type, @Nullable Object own, @Nullable Object stored) {}

  DetachedEntities(SessionImplementor session, Collection<?> candidates) {
    this.session = session;
    this.columns = new ColumnValues(session);

    candidates.forEach(candidate -> addIfDetached(candidate, arguments));
  }

  boolean isEmpty() {
    return arguments.isEmpty();
  }

  List<OldData> doubts(StoredCopies copies) {
    List<Pair> pairs = read(arguments, copies);
    pairs.addAll(read(reachableFrom(pairs), copies));

    List<PersistentCollection<?>> collections = new ArrayList<>();
    for (Pair pair : pairs) {
      if (pair.stored() instanceof PersistentCollection<?> collection) {
        collections.add(collection);
      }
    }
    copies.initialize(collections);

    Set<OldData> doubts = new LinkedHashSet<>();
    for (Pair pair : pairs) {
      if (!isSame(pair)) {
        doubts.add(Doubt.DETACHED.about(pair.owner().getEntityName()));
      }
    }
    return List.copyOf(doubts);
  }

  private void addIfDetached(@Nullable Object value, Collection<Object> entities) {
    // A proxy that was never loaded has nothing but its ID.
    if (value == null || !Hibernate.isInitialized(value)) {
      return;
    }

    Object entity = Hibernate.unproxy(value);
    EntityPersister type =
        session.getFactory().getMappingMetamodel().findEntityDescriptor(entity.getClass());
    if (type == null || session.getPersistenceContextInternal().isEntryFor(entity)) {
      return;
    }

    // Hibernate rejects the write of an outdated version, and never writes an immutable entity.
    if (type.isVersioned() || !type.isMutable()) {
      return;
    }

    boolean mayHaveRow =
        type.getIdentifier(entity, session) != null
            && !Boolean.TRUE.equals(type.isTransient(entity, session));
    if (mayHaveRow && found.add(entity)) {
      entities.add(entity);
    }
  }

  /** Leaves out an entity without a row, which may be a new one with an assigned ID. */
  private List<Pair> read(List<Object> entities, StoredCopies copies) {
    Map<EntityPersister, List<Object>> byType = new LinkedHashMap<>();
    for (Object entity : entities) {
      byType.computeIfAbsent(typeOf(entity), _ -> new ArrayList<>()).add(entity);
    }
    byType.keySet().removeIf(type -> !EntityTable.exists(session, type));

    List<Pair> pairs = new ArrayList<>();
    byType.forEach((type, group) -> {
      List<?> stored =
          copies.read(type, group.stream().map(each -> type.getIdentifier(each, session)).toList());

      for (int i = 0; i < group.size(); i++) {
        Object copy = stored.get(i);
        if (copy != null) {
          addPairs(
              type,
              type.getPropertyTypes(),
              type.getValues(group.get(i)),
              type.getValues(copy),
              pairs);
        }
      }
    });
    return pairs;
  }

  /** Takes embedded values apart, since they may contain collections. */
  private void addPairs(
      EntityPersister owner, Type[] types, Object[] own, Object[] stored, List<Pair> pairs) {
    for (int i = 0; i < types.length; i++) {
      if (!ManagedEntity.isFetched(own[i]) || ManagedEntity.isVirtual(types[i])) {
        continue;
      }

      if (types[i] instanceof CompositeType embedded
          && !embedded.isAnyType()
          && ManagedEntity.isFetched(stored[i])) {
        Object[] ownParts = columns.partsOf(embedded, own[i]);
        Object[] storedParts = columns.partsOf(embedded, stored[i]);
        addPairs(owner, embedded.getSubtypes(), ownParts, storedParts, pairs);
      } else if (!types[i].isCollectionType() || isLoadedCollection(own[i])) {
        pairs.add(new Pair(owner, types[i], own[i], stored[i]));
      }
    }
  }

  /** The method cannot read an unloaded collection, and saving its owner leaves it as it is. */
  private static boolean isLoadedCollection(@Nullable Object collection) {
    return collection == null || Hibernate.isInitialized(collection);
  }

  /** Uses a queue, since a chain of entities can be too long for recursion. */
  private List<Object> reachableFrom(List<Pair> properties) {
    Queue<Object> pending = new ArrayDeque<>();
    properties.forEach(pair -> addAssociated(pair.type(), pair.own(), pending));

    List<Object> entities = new ArrayList<>();
    while (!pending.isEmpty()) {
      Object entity = pending.remove();
      entities.add(entity);

      EntityPersister type = typeOf(entity);
      addAssociated(type.getPropertyTypes(), type.getValues(entity), pending);
    }
    return entities;
  }

  private void addAssociated(Type[] types, Object[] values, Queue<Object> pending) {
    for (int i = 0; i < types.length; i++) {
      addAssociated(types[i], values[i], pending);
    }
  }

  private void addAssociated(Type type, @Nullable Object value, Queue<Object> pending) {
    if (value == null || !ManagedEntity.isFetched(value) || !Hibernate.isInitialized(value)) {
      return;
    }

    if (type instanceof CollectionType collection) {
      CollectionRows rows = rowsOf(collection);
      rows.ofValue(value).forEach(row -> addAssociated(rows.elementType, row.element(), pending));
    } else if (type.isAssociationType()) {
      addIfDetached(value, pending);
    } else if (type instanceof CompositeType embedded && !ManagedEntity.isVirtual(type)) {
      addAssociated(embedded.getSubtypes(), columns.partsOf(embedded, value), pending);
    }
  }

  private boolean isSame(Pair pair) {
    // The copy lacks a lazy column, which the entity has loaded.
    if (!ManagedEntity.isFetched(pair.stored())) {
      return false;
    }

    if (pair.type() instanceof CollectionType collection) {
      CollectionRows rows = rowsOf(collection);
      return rows.isSame(
          rows.ofValue(pair.own()), rows.ofValue(pair.stored()), /* mayBeRounded= */ true);
    }
    return columns.isStoredAs(pair.type(), pair.own(), pair.stored());
  }

  private CollectionRows rowsOf(CollectionType type) {
    CollectionPersister role =
        session.getFactory().getMappingMetamodel().getCollectionDescriptor(type.getRole());
    return new CollectionRows(session, role);
  }

  private EntityPersister typeOf(Object entity) {
    return session.getFactory().getMappingMetamodel().getEntityDescriptor(entity.getClass());
  }
}
