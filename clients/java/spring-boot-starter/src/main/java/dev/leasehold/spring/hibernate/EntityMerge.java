package dev.leasehold.spring.hibernate;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import org.hibernate.Hibernate;
import org.hibernate.annotations.DynamicInsert;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionKey;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventSource;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.metamodel.mapping.SelectableMapping;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.CompositeType;
import org.hibernate.type.OneToOneType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/**
 * Takes over the properties of one entity that another writer has changed.
 *
 * <p>The session keeps the optimistic-locking version that it has read. The caller may have checked
 * that version against the one that its user saw, so a write must still fail.
 */
final class EntityMerge {
  private final SessionRefresh refresh;
  private final SessionImplementor session;
  private final ColumnValues columns;
  private final ManagedEntity entity;
  private final EntityPersister persister;
  private final Type[] types;
  private final Object copy;
  private final Object[] stored;

  EntityMerge(SessionRefresh refresh, ManagedEntity entity, Object copy) {
    this.refresh = refresh;
    this.session = refresh.session;
    this.columns = refresh.columns;
    this.entity = entity;
    this.persister = entity.persister;
    this.types = persister.getPropertyTypes();
    this.copy = copy;

    EntityEntry entry = refresh.copies.session.getPersistenceContextInternal().getEntry(copy);
    this.stored = ManagedEntity.loadedState(session, copy, entry);
  }

  void mergeColumns() {
    for (int i = 0; i < types.length; i++) {
      if (!entity.isLoaded(i)) {
        continue;
      }

      if (!ManagedEntity.isFetched(stored[i])) {
        leave(i, Doubt.UNSUPPORTED);
      } else if (!(types[i] instanceof OneToOneType)) {
        mergeColumn(i);
      }
    }
  }

  private void mergeColumn(int property) {
    if (isAlwaysDirty(property)) {
      refresh.warnings.add(Doubt.ALWAYS_DIRTY.about(entity.nameOf(property)));
    }
    if (!differs(property)) {
      return;
    }

    Doubt doubt = doubtAbout(property);
    if (doubt != null) {
      leave(property, doubt);
      return;
    }

    takeOver(property);
    refresh.changedElsewhere.add(entity.entry.getEntityKey());
  }

  private boolean isAlwaysDirty(int property) {
    Type type = types[property];
    boolean isSaved = !entity.entry.isReadOnly() && persister.getPropertyUpdateability()[property];
    if (!isSaved || !type.isMutable() || type.isAssociationType()) {
      return false;
    }

    Object value = persister.getValue(entity.instance, property);
    return !entity.isModified(property) && type.isDirty(entity.loaded[property], value, session);
  }

  private boolean differs(int property) {
    if (entity.note.isWritten()) {
      return !columns.isStoredAs(types[property], entity.loaded[property], stored[property]);
    }
    return !columns.isSame(types[property], entity.loaded[property], stored[property]);
  }

  /** Returns null if only another writer can have made the property differ. */
  private @Nullable Doubt doubtAbout(int property) {
    // Hibernate keeps no copy of a value that it never updates, so a change in place goes
    // unnoticed.
    boolean lacksCopy =
        types[property].isMutable() && !persister.getPropertyCheckability()[property];
    if (lacksCopy || !columns.isComparable(types[property], stored[property])) {
      return Doubt.UNSUPPORTED;
    }
    if (entity.note.isWritten() && mayDifferOnceWritten(property)) {
      return Doubt.OWN_WRITE;
    }

    SessionHistory history = refresh.history;
    Set<String> written = history.directWritesSince(entity.note, ManagedEntity.tablesOf(persister));
    written.addAll(entity.note.savedElsewhere);

    List<SelectableMapping> selectables = new ArrayList<>();
    persister
        .getAttributeMapping(property)
        .forEachSelectable((index, column) -> selectables.add(column));

    for (SelectableMapping column : selectables) {
      String name = SqlText.simpleName(column.getSelectionExpression());
      if (entity.note.computedColumns.contains(name)) {
        return Doubt.NATIVE_QUERY;
      }

      boolean isReplaced = written.contains(SqlText.DELETE) && written.contains(SqlText.INSERT);
      if (isReplaced || written.contains(name) || written.contains(SqlText.ALL)) {
        return Doubt.OWN_WRITE;
      }

      // A formula or a view can depend on any table.
      boolean mayBeDerived = column.isFormula() || !persister.isMutable();
      if (mayBeDerived && history.hasWrittenSince(entity.note)) {
        return Doubt.OWN_WRITE;
      }
    }
    return null;
  }

  /** Returns whether the database may have chosen the value when the session wrote the row. */
  private boolean mayDifferOnceWritten(int property) {
    Object written = entity.loaded[property];
    boolean isLeftOutOfInsert =
        !persister.getPropertyInsertability()[property]
            || (written == null
                && persister.getMappedClass().isAnnotationPresent(DynamicInsert.class));

    return (!entity.note.isLoaded && isLeftOutOfInsert)
        || !persister.getPropertyUpdateability()[property]
        || columns.mayBeStoredAs(types[property], written, stored[property]);
  }

  /** Merges the one-to-one references that the other entity's table stores. */
  void mergeInverseReferences() {
    for (int i = 0; i < types.length; i++) {
      if (types[i] instanceof OneToOneType type
          && entity.isLoaded(i)
          && ManagedEntity.isFetched(stored[i])
          && differs(i)) {
        mergeInverseReference(i, type);
      }
    }
  }

  private void mergeInverseReference(int property, OneToOneType type) {
    // A flush does not record a change of this side alone in the loaded state.
    if (columns.isSame(type, persister.getValue(entity.instance, property), stored[property])) {
      return;
    }

    Set<String> tables =
        ManagedEntity.tablesOf(type.getAssociatedEntityPersister(session.getFactory()));
    boolean hasDirectWrites = !refresh.history.directWritesSince(entity.note, tables).isEmpty();
    SessionRefresh.Writer writer =
        refresh.writerOf(
            refresh.keysOf(Collections.singleton(entity.loaded[property])),
            refresh.keysOf(Collections.singleton(stored[property])),
            entity.note.isWritten());

    if (hasDirectWrites || writer == SessionRefresh.Writer.UNKNOWN) {
      leave(property, Doubt.OWN_WRITE);
    } else if (writer == SessionRefresh.Writer.ANOTHER) {
      takeOver(property);
    }
  }

  private void leave(int property, Doubt doubt) {
    entity.doubts.add(doubt.about(entity.nameOf(property)));
  }

  private void takeOver(int property) {
    if (entity.isModified(property)) {
      throw ManagedEntity.conflict(entity.nameOf(property));
    }

    Type type = types[property];
    if (type.isMutable()) {
      Object earlier = entity.loaded[property];
      Object replaced = persister.getValue(entity.instance, property);
      entity.rejectFlushIf(() -> !columns.isSame(type, earlier, replaced), entity.nameOf(property));
    }

    Object value = adopt(type, stored[property]);
    persister.setValue(entity.instance, property, value);
    entity.loaded[property] = type.deepCopy(value, session.getFactory());
    entity.hasChanged = true;
  }

  /** Returns a value that refers to the application's entities instead of their copies. */
  private @Nullable Object adopt(Type type, @Nullable Object value) {
    if (value != null && type.isEntityType()) {
      EntityKey key = Objects.requireNonNull(columns.keyOf(value));
      Object id = adopt(key.getPersister().getIdentifierType(), key.getIdentifier());
      return session.internalLoad(
          key.getEntityName(), id, Hibernate.isInitialized(value), /* nullable= */ false);
    }

    if (value != null && type.isComponentType()) {
      return type.assemble(
          type.disassemble(value, refresh.copies.session, copy), session, entity.instance);
    }
    return value;
  }

  List<CollectionMerge> loadedCollections() {
    List<CollectionMerge> collections = new ArrayList<>();

    for (int i = 0; i < types.length; i++) {
      addCollections(collections, i, types[i]);
    }
    return collections;
  }

  private void addCollections(List<CollectionMerge> collections, int property, Type type) {
    if (type instanceof CompositeType embedded) {
      for (Type part : embedded.getSubtypes()) {
        addCollections(collections, property, part);
      }
    } else if (type instanceof CollectionType role) {
      PersistentCollection<?> own = find(role, entity.instance, session);
      PersistentCollection<?> current = find(role, copy, refresh.copies.session);

      if (own != null && own.wasInitialized() && current != null) {
        collections.add(new CollectionMerge(refresh, entity, property, own, current));
      }
    }
  }

  private static @Nullable PersistentCollection<?> find(
      CollectionType type, Object owner, SessionImplementor session) {
    Object key = type.getKeyOfOwner(owner, session);
    if (key == null) {
      return null;
    }

    CollectionPersister role =
        session.getFactory().getMappingMetamodel().getCollectionDescriptor(type.getRole());
    return session.getPersistenceContextInternal().getCollection(new CollectionKey(role, key));
  }

  void finish() {
    if (entity.doubts.isEmpty()) {
      refresh.history.noteMatch(entity.note);
    }

    // A callback derives transient fields from the new values. It expects a freshly loaded entity.
    if (entity.hasChanged && !entity.isModified()) {
      PostLoadEvent event = new PostLoadEvent((EventSource) session);
      event.setEntity(entity.instance).setId(entity.entry.getId()).setPersister(persister);

      HibernateListeners.registryOf(session.getFactory())
          .getEventListenerGroup(EventType.POST_LOAD)
          .fireEventOnEachListener(event, PostLoadEventListener::onPostLoad);
    }
  }
}
