package dev.leasehold.spring.hibernate;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.hibernate.StaleStateException;
import org.hibernate.annotations.SoftDelete;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.CollectionKey;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.property.access.internal.PropertyAccessStrategyBackRefImpl;
import org.hibernate.type.CollectionType;
import org.hibernate.type.CompositeType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;
import org.springframework.core.annotation.MergedAnnotations;

/** An entity of the application's session, during one {@link SessionRefresh}. */
final class ManagedEntity {
  final Object instance;
  final EntityEntry entry;
  final EntityPersister persister;
  final SessionHistory.Note note;

  /** The values that the session has last read or written. Hibernate's dirty check uses them. */
  final Object[] loaded;

  /** Warnings about what was left as it is. */
  final Set<OldData> doubts = new LinkedHashSet<>();

  /** Whether a change was taken over that only another writer can have made. */
  boolean isChangedElsewhere;

  /** Whether the entity may still differ from the database after the transaction. */
  boolean keepsDifference;

  private final SessionImplementor session;
  private final PersistenceContext context;

  ManagedEntity(SessionImplementor session, Object instance, EntityEntry entry) {
    this.instance = instance;
    this.entry = entry;
    this.session = session;
    this.context = session.getPersistenceContextInternal();
    this.persister = entry.getPersister();
    this.note = SessionHistory.of(session).noteOf(entry);

    if (note.state == null || entry.getLoadedState() != null) {
      note.state = loadedState(session, instance, entry);
    }
    this.loaded = note.state;
  }

  /** For a read-only entity, which has no loaded state, copies the current values. */
  static Object[] loadedState(SessionImplementor session, Object instance, EntityEntry entry) {
    return entry.getLoadedState() != null
        ? entry.getLoadedState()
        : copyValues(session, instance, entry);
  }

  static Object[] copyValues(SessionImplementor session, Object instance, EntityEntry entry) {
    Type[] types = entry.getPersister().getPropertyTypes();
    Object[] values = entry.getPersister().getValues(instance);
    for (int i = 0; i < types.length; i++) {
      if (isFetched(values[i]) && !isVirtual(types[i])) {
        values[i] = types[i].deepCopy(values[i], session.getFactory());
      }
    }
    return values;
  }

  /**
   * Returns false for Hibernate's markers: of a lazy property before its first use, and of the
   * hidden reference from a member to the owner of a unidirectional collection.
   */
  static boolean isFetched(@Nullable Object value) {
    return !LazyPropertyInitializer.UNFETCHED_PROPERTY.equals(value)
        && !PropertyAccessStrategyBackRefImpl.UNKNOWN.equals(value);
  }

  /** Hibernate groups some properties into a further one, as for an {@code @IdClass}. */
  static boolean isVirtual(Type type) {
    return type instanceof CompositeType group && group.isEmbedded();
  }

  boolean isLoaded(int property) {
    return !isVirtual(persister.getPropertyTypes()[property])
        && isFetched(loaded[property])
        && isFetched(persister.getValue(instance, property));
  }

  /** Returns whether the mapping hides some of the table's rows, as for a soft delete. */
  static boolean isRestricted(EntityPersister persister) {
    return persister.hasWhereRestrictions()
        || MergedAnnotations.from(
                persister.getMappedClass(), MergedAnnotations.SearchStrategy.SUPERCLASS)
            .isPresent(SoftDelete.class);
  }

  static Set<String> tablesOf(EntityPersister persister) {
    return Arrays.stream(persister.getSynchronizedQuerySpaces())
        .map(SqlText::simpleName)
        .collect(Collectors.toSet());
  }

  String nameOf(int property) {
    return persister.getEntityName() + "." + persister.getPropertyNames()[property];
  }

  @Nullable Object valueOf(int property) {
    return persister.getValue(instance, property);
  }

  @SuppressWarnings("ReferenceEquality")
  boolean hasValue(int property, @Nullable Object value) {
    return valueOf(property) == value;
  }

  /** Returns false once the collection has left the session, as by JPA's {@code refresh}. */
  boolean isManaging(PersistentCollection<?> collection) {
    return context.getCollectionEntry(collection) != null;
  }

  /** Returns whether the property is this collection, or an embedded value that contains it. */
  boolean contains(int property, PersistentCollection<?> collection) {
    return contains(persister.getPropertyTypes()[property], valueOf(property), collection);
  }

  @SuppressWarnings("ReferenceEquality")
  private boolean contains(Type type, @Nullable Object value, PersistentCollection<?> collection) {
    if (!(type instanceof CompositeType embedded)) {
      // The property of an array has the array itself, and not Hibernate's wrapper.
      return value == collection.getValue();
    }

    Type[] types = embedded.getSubtypes();
    Object[] parts = new ColumnValues(session).partsOf(embedded, value);
    return IntStream.range(0, types.length).anyMatch(i -> contains(types[i], parts[i], collection));
  }

  /** Works after a flush too, which gives the entity another array than {@code loaded}. */
  void setLoadedValue(int property, @Nullable Object value) {
    Object[] state = Objects.requireNonNullElse(entry.getLoadedState(), loaded);
    state[property] = value;
  }

  /** Returns whether the application has changed a property, apart from collections. */
  boolean isModified() {
    return IntStream.range(0, loaded.length).anyMatch(this::isModified);
  }

  boolean isModified(int property) {
    Object value = persister.getValue(instance, property);
    Type type = persister.getPropertyTypes()[property];

    return isLoaded(property) && !new ColumnValues(session).isSame(type, loaded[property], value);
  }

  boolean hasModifiedCollection() {
    return collections().stream().anyMatch(PersistentCollection::isDirty);
  }

  private List<PersistentCollection<?>> collections() {
    List<PersistentCollection<?>> collections = new ArrayList<>();

    for (Object value : loaded) {
      if (value instanceof PersistentCollection<?> collection) {
        collections.add(collection);
      }
    }
    return collections;
  }

  /** Hibernate's own eviction goes by the ID, which another instance may have by now. */
  void detach() {
    context.removeEntry(instance);
    collections().forEach(this::discard);
  }

  /** Gives the entity a collection that is not loaded yet, as a new session would. */
  PersistentCollection<?> replaceCollection(int property, PersistentCollection<?> old) {
    // A fetch join skips a property that Hibernate remembers having loaded.
    entry.setMaybeLazySet(null);

    CollectionEntry known = context.getCollectionEntry(old);
    discard(old);

    CollectionType type = CollectionRows.typeOf(known.getLoadedPersister());
    Object unloaded = type.getCollection(known.getLoadedKey(), session, instance, false);
    persister.setValue(instance, property, unloaded);
    loaded[property] = unloaded;
    return (PersistentCollection<?>) unloaded;
  }

  /** Removes a collection from the session. */
  @SuppressWarnings("ReferenceEquality")
  void discard(PersistentCollection<?> collection) {
    CollectionEntry known = context.removeCollectionEntry(collection);
    collection.unsetSession(session);
    if (known == null || known.getLoadedPersister() == null) {
      return;
    }

    CollectionKey key = new CollectionKey(known.getLoadedPersister(), known.getLoadedKey());
    if (context.getCollection(key) == collection) {
      context.removeCollectionByKey(key);
    }
  }

  void rejectFlushIf(BooleanSupplier isModified, String subject) {
    SessionHistory.of(session).hooks.rejectFlushIf(instance, isModified, subject);
  }

  static StaleStateException conflict(String subject) {
    return new StaleStateException(
        subject
            + " was changed both in the database and in this request's session: pass the ID,"
            + " and load and modify the entity inside the locked method");
  }
}
