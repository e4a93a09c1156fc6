package dev.leasehold.spring;

import dev.leasehold.spring.ManagedEntity.CollectionProperty;
import java.util.Arrays;
import java.util.Objects;
import java.util.function.BooleanSupplier;
import org.hibernate.LockMode;
import org.hibernate.SessionEventListener;
import org.hibernate.StaleStateException;
import org.hibernate.bytecode.enhance.spi.interceptor.LazyAttributeLoadingInterceptor;
import org.hibernate.bytecode.spi.BytecodeEnhancementMetadata;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.CollectionKey;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.OneToOneType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/**
 * Reads one unmodified entity again, into the same instance. {@code HibernateSession} does this
 * after a fence, since an entity that was read earlier may lack the previous holder's writes.
 *
 * <p>JPA's {@code refresh} would break correct applications. It cascades to modified entities and
 * drops their changes, it detaches the collections that a caller still uses, and it dooms the
 * transaction if the row was deleted.
 *
 * <p>Loading calls the entity's setters and its {@code @PostLoad} method, so an entity is not
 * loaded if its row is known to be unchanged.
 */
final class EntityReload {
  private final SessionImplementor session;
  private final PersistenceContext context;
  private final ManagedEntity entity;
  private final EntityPersister persister;

  /** Whether {@code reloadRow} has found the row. Otherwise the collections are left alone. */
  private boolean hasRow;

  EntityReload(SessionImplementor session, ManagedEntity entity) {
    this.session = session;
    this.context = session.getPersistenceContextInternal();
    this.entity = entity;
    this.persister = entity.entry.getPersister();
  }

  void reloadRow() {
    if (isSuperseded()) {
      detach();
      return;
    }

    // A locked entity needs no reload: this transaction has locked the row, or will verify the
    // version that it has read. An entity without a table comes from a native query, and cannot be
    // loaded.
    boolean isLocked = entity.entry.getLockMode().greaterThan(LockMode.READ);
    if (isLocked || !EntityTable.exists(session, persister)) {
      return;
    }

    hasRow = isRowUnchanged() || loadRow();
  }

  /**
   * Reads the loaded collections again. Call it only after the rows of all entities were read,
   * since that can change the hash codes of a set's elements.
   */
  void reloadCollections() {
    if (!hasRow) {
      return;
    }

    boolean hasNewCollection = false;
    for (CollectionProperty collection : entity.collections()) {
      if (isLoaded(collection)) {
        hasNewCollection |= replaceIfChanged(collection);
      }
    }

    // Loading assigns the session's collections to the entity, also inside of embedded values.
    if (hasNewCollection) {
      loadRow();
    }
  }

  /** Returns whether the row certainly still equals the entity, apart from its collections. */
  private boolean isRowUnchanged() {
    Object[] stored = persister.getDatabaseSnapshot(entity.entry.getId(), session);
    if (stored == null) {
      return false;
    }

    Type[] types = persister.getPropertyTypes();
    Object[] values = persister.getValues(entity.instance);
    for (int i = 0; i < types.length; i++) {
      if (!types[i].isCollectionType() && !isUnchanged(types[i], stored[i], values[i])) {
        return false;
      }
    }
    return true;
  }

  private boolean isUnchanged(Type type, @Nullable Object stored, @Nullable Object value) {
    // Hibernate's snapshot leaves out embedded values, and references that another table stores.
    boolean mayBeLeftOut =
        type.isComponentType()
            || type instanceof OneToOneType
            || (type.isAssociationType() && stored == null);
    if (mayBeLeftOut || !ManagedEntity.isFetched(value)) {
      return false;
    }

    boolean[] allColumns = new boolean[persister.getJdbcTypeCount()];
    Arrays.fill(allColumns, true);
    return !type.isModified(stored, value, allColumns, session);
  }

  /** Returns whether the row was deleted, and another instance has its ID by now. */
  @SuppressWarnings("ReferenceEquality")
  private boolean isSuperseded() {
    Object current = context.getEntity(entity.entry.getEntityKey());
    return current != null && current != entity.instance;
  }

  /**
   * Removes the entity from the session by hand. Hibernate's eviction goes by the ID, and so would
   * remove the other instance.
   */
  private void detach() {
    context.removeEntry(entity.instance);

    for (CollectionProperty property : entity.collections()) {
      PersistentCollection<?> collection = entity.wrapperOf(property);
      if (collection != null) {
        discard(collection);
      }
    }
  }

  @SuppressWarnings("ReferenceEquality")
  private void discard(PersistentCollection<?> collection) {
    CollectionKey key = keyOf(context.removeCollectionEntry(collection));
    collection.unsetSession(session);

    if (context.getCollection(key) == collection) {
      context.removeCollectionByKey(key);
    }
  }

  private static CollectionKey keyOf(CollectionEntry entry) {
    return new CollectionKey(entry.getLoadedPersister(), entry.getLoadedKey());
  }

  private boolean isLoaded(CollectionProperty property) {
    PersistentCollection<?> collection = entity.wrapperOf(property);
    return collection != null && collection.wasInitialized();
  }

  /** Returns false if the row was deleted. */
  private boolean loadRow() {
    Object instance = entity.instance;
    EntityKey key = entity.entry.getEntityKey();
    Object[] earlier = persister.getValues(instance);
    boolean wasReadOnly = entity.entry.isReadOnly();

    // Hibernate loads into an instance only if the session does not have that entity, so remove it
    // first.
    Object proxy = context.removeProxy(key);
    context.removeEntity(key);
    EntityEntry entry = context.removeEntry(instance);
    forgetLazyProperties();

    if (persister.load(entry.getId(), instance, LockMode.NONE, session) == null) {
      keepDeleted(entry);
      return false;
    }

    if (proxy != null) {
      context.addProxy(key, proxy);
    }
    keepVersion(entry);
    if (persister.isMutable()) {
      session.setReadOnly(instance, wasReadOnly);
    }
    keepUnchangedValues(earlier);
    rejectChangedCollections();
    return true;
  }

  /**
   * Restores the optimistic-locking version that the session tracked before the reload. The caller
   * may have checked that version against the one that its user saw, so a write must still fail if
   * the row has changed since.
   */
  private void keepVersion(EntityEntry earlier) {
    EntityEntry loaded = context.getEntry(entity.instance);

    if (!Objects.equals(earlier.getVersion(), loaded.getVersion())) {
      context.removeEntry(entity.instance);
      track(loaded, earlier.getVersion());
    }
  }

  /**
   * Throws if loading has modified a collection. A setter that clears its collection and adds its
   * argument's elements ends up empty when Hibernate passes it that same collection.
   */
  private void rejectChangedCollections() {
    for (CollectionProperty property : entity.collections()) {
      PersistentCollection<?> collection = entity.wrapperOf(property);

      if (collection != null && collection.isDirty()) {
        throw new StaleStateException(
            "%s has changed since it was read, and its setter modifies %s when it is read again"
                .formatted(persister.getEntityName(), property.type().getRole()));
      }
    }
  }

  private void forgetLazyProperties() {
    BytecodeEnhancementMetadata enhancement = persister.getBytecodeEnhancementMetadata();
    if (!enhancement.isEnhancedForLazyLoading()) {
      return;
    }

    LazyAttributeLoadingInterceptor interceptor = enhancement.extractInterceptor(entity.instance);
    if (interceptor != null) {
      interceptor.getInitializedLazyAttributeNames().clear();
    }
  }

  /**
   * Tracks the entity again, but not under its ID, so that {@code find} no longer returns it. A
   * change to it still fails the flush, whereas that of a detached entity would vanish silently.
   */
  private void keepDeleted(EntityEntry entry) {
    track(entry, entry.getVersion());

    // The row may only be hidden by a restriction, as with a soft delete. Hibernate's update would
    // then succeed, so reject the flush explicitly.
    rejectFlushIf(entity::isModified, "its deleted row");
  }

  private void track(EntityEntry entry, @Nullable Object version) {
    context.addEntry(
        entity.instance,
        entry.getStatus(),
        entry.getLoadedState(),
        entry.getRowId(),
        entry.getId(),
        version,
        LockMode.NONE,
        /* existsInDatabase= */ true,
        persister,
        /* disableVersionIncrement= */ false);
  }

  /**
   * Puts the earlier objects of embedded and mutable values back if their content is unchanged. The
   * caller may have passed one to the method, which then modifies it. If the content has changed,
   * modifying the earlier object fails the flush instead.
   */
  private void keepUnchangedValues(Object[] earlier) {
    Type[] types = persister.getPropertyTypes();
    Object[] values = persister.getValues(entity.instance);

    for (int i = 0; i < types.length; i++) {
      boolean isMutableValue = types[i].isMutable() && !types[i].isAssociationType();
      boolean isFetched = ManagedEntity.isFetched(earlier[i]) && ManagedEntity.isFetched(values[i]);

      if (!isMutableValue || !isFetched) {
        continue;
      }

      Type type = types[i];
      Object value = earlier[i];
      SessionFactoryImplementor factory = session.getFactory();
      if (type.isEqual(value, values[i], factory)) {
        persister.setValue(entity.instance, i, value);
      } else if (value != null) {
        Object copy = type.deepCopy(value, factory);
        String name = persister.getPropertyNames()[i];
        rejectFlushIf(() -> !type.isEqual(value, copy, factory), "the earlier value of " + name);
      }
    }
  }

  /**
   * Reads a collection again, and returns whether its content has changed. The session then has a
   * new collection in its place, since updating the old one would break a caller that iterates over
   * it.
   */
  private boolean replaceIfChanged(CollectionProperty property) {
    PersistentCollection<?> earlier = Objects.requireNonNull(entity.wrapperOf(property));
    CollectionEntry entry = context.getCollectionEntry(earlier);
    CollectionPersister role = entry.getLoadedPersister();
    CollectionKey key = keyOf(entry);

    context.removeCollectionByKey(key);
    property.type().getCollection(entry.getLoadedKey(), session, entity.instance, false);
    PersistentCollection<?> current = context.getCollection(key);
    current.forceInitialization();

    boolean hasChanged = !CollectionContent.isEqual(earlier, current, role);
    context.addCollectionByKey(key, hasChanged ? current : earlier);
    discard(hasChanged ? earlier : current);

    if (hasChanged) {
      rejectFlushIf(earlier::isDirty, "the earlier collection " + role.getRole());
    }
    return hasChanged;
  }

  /**
   * The caller may still have an object that Hibernate no longer saves. A change to it must fail
   * rather than vanish, also in a later transaction of the session.
   */
  private void rejectFlushIf(BooleanSupplier isModified, String object) {
    String message =
        ("%s has changed since it was read, and the application has modified %s: read it inside"
                + " the fenced method")
            .formatted(persister.getEntityName(), object);

    session.addEventListeners(
        new SessionEventListener() {
          @Override
          public void partialFlushStart() {
            flushStart();
          }

          @Override
          public void flushStart() {
            // After a rollback has cleared the session, the entity no longer matters.
            if (context.getEntry(entity.instance) != null && isModified.getAsBoolean()) {
              throw new StaleStateException(message);
            }
          }
        });
  }
}
