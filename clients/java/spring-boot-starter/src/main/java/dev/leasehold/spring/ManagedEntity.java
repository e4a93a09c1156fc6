package dev.leasehold.spring;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.hibernate.Hibernate;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.proxy.HibernateProxy;
import org.hibernate.type.CollectionType;
import org.hibernate.type.CompositeType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/**
 * An entity in a Hibernate session, and whether it has unflushed changes. Hibernate itself only
 * tells that for a whole session.
 *
 * <p>After a fence, only unmodified entities are read again, since reading a modified one would
 * overwrite the application's changes.
 */
final class ManagedEntity {
  final Object instance;
  final EntityEntry entry;

  private final SessionImplementor session;
  private final PersistenceContext context;
  private final EntityPersister persister;

  private ManagedEntity(SessionImplementor session, Object instance, EntityEntry entry) {
    this.instance = instance;
    this.entry = entry;
    this.session = session;
    this.context = session.getPersistenceContextInternal();
    this.persister = entry.getPersister();
  }

  /** Leaves out the entities that were never read, and those whose removal was flushed. */
  static List<ManagedEntity> listIn(SessionImplementor session) {
    return Arrays.stream(session.getPersistenceContextInternal().reentrantSafeEntityEntries())
        .filter(entry -> Hibernate.isInitialized(entry.getKey()))
        .filter(entry -> entry.getValue().getStatus() != Status.GONE)
        .map(entry -> new ManagedEntity(session, entry.getKey(), entry.getValue()))
        .toList();
  }

  boolean isModified() {
    if (entry.getStatus() == Status.DELETED || !entry.isExistsInDatabase()) {
      return true;
    }

    Object[] values = persister.getValues(instance);
    if (collectionsIn(values).stream().anyMatch(this::isModifiedCollection)) {
      return true;
    }

    // A read-only entity has no loaded state, and Hibernate never writes its properties.
    Object[] loaded = entry.getLoadedState();
    if (loaded == null) {
      return false;
    }

    boolean hasDroppedCollection = collectionsIn(values).size() < collectionsIn(loaded).size();
    return hasDroppedCollection
        || hasModifiedReference(values, loaded)
        || (entry.requiresDirtyCheck(instance)
            && persister.findDirty(values, loaded, instance, session) != null);
  }

  /** A property whose value is a collection or an array. */
  record CollectionProperty(CollectionType type, Object value) {}

  /** Includes those of embedded values, and leaves out those that are null. */
  List<CollectionProperty> collections() {
    return collectionsIn(persister.getValues(instance));
  }

  private List<CollectionProperty> collectionsIn(Object[] values) {
    return collectionsIn(persister.getPropertyTypes(), values);
  }

  private List<CollectionProperty> collectionsIn(Type[] types, Object[] values) {
    List<CollectionProperty> collections = new ArrayList<>();

    for (int i = 0; i < types.length; i++) {
      Object value = values[i];
      if (value == null) {
        continue;
      }

      if (types[i] instanceof CollectionType type) {
        collections.add(new CollectionProperty(type, value));
      } else if (types[i] instanceof CompositeType embedded && isFetched(value)) {
        Object[] parts = embedded.getPropertyValues(value, session);
        collections.addAll(collectionsIn(embedded.getSubtypes(), parts));
      }
    }
    return collections;
  }

  /** With bytecode enhancement, a lazy property has a marker until its first use. */
  static boolean isFetched(@Nullable Object value) {
    return !LazyPropertyInitializer.UNFETCHED_PROPERTY.equals(value);
  }

  private boolean isModifiedCollection(CollectionProperty property) {
    if (!isFetched(property.value())) {
      return false;
    }

    PersistentCollection<?> collection = wrapperOf(property);
    CollectionEntry known = collection == null ? null : context.getCollectionEntry(collection);
    CollectionPersister role = known == null ? null : known.getLoadedPersister();
    if (collection == null || role == null) {
      // The application has assigned a collection of its own.
      return true;
    }

    // The flag misses changes inside of an element, and those that bypass Hibernate's wrapper.
    Type element = property.type().getElementType(session.getFactory());
    boolean hasReliableFlag = !collection.isDirectlyAccessible() && !element.isMutable();
    boolean needsComparison = collection.wasInitialized() && role.isMutable() && !hasReliableFlag;
    return collection.isDirty() || (needsComparison && !collection.equalsSnapshot(role));
  }

  /** Returns Hibernate's own object for a collection, if it has one. */
  @Nullable PersistentCollection<?> wrapperOf(CollectionProperty property) {
    return property.value() instanceof PersistentCollection<?> collection
        ? collection
        : context.getCollectionHolder(property.value());
  }

  /** The inverse side of a one-to-one is never dirty, but cascades to a new or orphaned entity. */
  @SuppressWarnings("ReferenceEquality")
  private boolean hasModifiedReference(Object[] values, Object[] loaded) {
    Type[] types = persister.getPropertyTypes();

    for (int i = 0; i < types.length; i++) {
      if (types[i].isEntityType() && values[i] != loaded[i] && !isStored(values[i])) {
        return true;
      }
    }
    return false;
  }

  private boolean isStored(@Nullable Object reference) {
    if (reference instanceof HibernateProxy || !isFetched(reference)) {
      return true;
    }

    EntityEntry target = reference == null ? null : context.getEntry(reference);
    return target != null && target.isExistsInDatabase();
  }
}
