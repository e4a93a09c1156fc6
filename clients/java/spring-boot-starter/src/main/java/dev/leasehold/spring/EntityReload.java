package dev.leasehold.spring;

import dev.leasehold.spring.ManagedEntity.CollectionProperty;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.WeakHashMap;
import org.hibernate.LockMode;
import org.hibernate.bytecode.enhance.spi.interceptor.LazyAttributeLoadingInterceptor;
import org.hibernate.bytecode.spi.BytecodeEnhancementMetadata;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.CollectionKey;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.Type;

/**
 * Reads one unmodified entity again, into the same instance.
 *
 * <p>JPA's {@code refresh} would break correct applications. It cascades to modified entities and
 * drops their changes, it detaches the collections that a caller still uses, and it dooms the
 * transaction if the row was deleted.
 */
final class EntityReload {
  /** The class of SQL states for an unknown table, and for a missing privilege. */
  private static final String ACCESS_RULE_VIOLATION = "42";

  /** The entity types that are known to have a table. */
  private static final Set<EntityPersister> WITH_TABLE =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  private final SessionImplementor session;
  private final PersistenceContext context;
  private final ManagedEntity entity;
  private final EntityPersister persister;

  EntityReload(SessionImplementor session, ManagedEntity entity) {
    this.session = session;
    this.context = session.getPersistenceContextInternal();
    this.entity = entity;
    this.persister = entity.entry.getPersister();
  }

  void run() {
    if (isSuperseded()) {
      detach();
      return;
    }

    // This transaction has locked the row, or will verify the version that it has read.
    boolean isLocked = entity.entry.getLockMode().greaterThan(LockMode.READ);
    if (isLocked || !hasTable()) {
      return;
    }

    List<CollectionProperty> loaded = entity.collections().stream().filter(this::isLoaded).toList();
    if (!loadRow()) {
      return;
    }

    boolean hasNewCollection = false;
    for (CollectionProperty collection : loaded) {
      hasNewCollection |= replaceIfChanged(collection);
    }

    // Loading assigns the session's collections to the entity, also inside of embedded values.
    if (hasNewCollection) {
      loadRow();
    }
  }

  /** Returns whether the row was deleted, and another instance has its ID by now. */
  @SuppressWarnings("ReferenceEquality")
  private boolean isSuperseded() {
    Object current = context.getEntity(entity.entry.getEntityKey());
    return current != null && current != entity.instance;
  }

  /** Hibernate's eviction would go by the ID, and so hit the other instance. */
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

  /** Applications also declare entities without a table, for the results of native queries. */
  private boolean hasTable() {
    if (!WITH_TABLE.contains(persister) && session.doReturningWork(this::canReadTable)) {
      WITH_TABLE.add(persister);
    }
    return WITH_TABLE.contains(persister);
  }

  /** This bypasses Hibernate, which does not commit after a failed statement on PostgreSQL. */
  private boolean canReadTable(Connection connection) throws SQLException {
    String table = persister.getMappedTableDetails().getTableName();
    Savepoint savepoint = connection.setSavepoint();

    try (Statement statement = connection.createStatement()) {
      statement.execute("SELECT 1 FROM " + table + " probe WHERE 1 = 0");
      connection.releaseSavepoint(savepoint);
      return true;
    } catch (SQLException e) {
      if (!String.valueOf(e.getSQLState()).startsWith(ACCESS_RULE_VIOLATION)) {
        throw e;
      }
      connection.rollback(savepoint);
      return false;
    }
  }

  /** Returns false if the row was deleted. */
  private boolean loadRow() {
    Object instance = entity.instance;
    EntityKey key = entity.entry.getEntityKey();
    Object[] earlier = persister.getValues(instance);
    boolean wasReadOnly = entity.entry.isReadOnly();

    // Hibernate fills in only an entity that the session does not have.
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
    if (persister.isMutable()) {
      session.setReadOnly(instance, wasReadOnly);
    }
    keepUnchangedValues(earlier);
    return true;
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
    context.addEntry(
        entity.instance,
        entry.getStatus(),
        entry.getLoadedState(),
        entry.getRowId(),
        entry.getId(),
        entry.getVersion(),
        LockMode.NONE,
        /* existsInDatabase= */ true,
        persister,
        /* disableVersionIncrement= */ false);
  }

  /** The caller may have passed an embedded or mutable value, which the method then changes. */
  private void keepUnchangedValues(Object[] earlier) {
    Type[] types = persister.getPropertyTypes();
    Object[] values = persister.getValues(entity.instance);

    for (int i = 0; i < types.length; i++) {
      boolean isMutableValue = types[i].isMutable() && !types[i].isAssociationType();
      boolean isFetched = ManagedEntity.isFetched(earlier[i]) && ManagedEntity.isFetched(values[i]);

      if (isMutableValue
          && isFetched
          && types[i].isEqual(earlier[i], values[i], session.getFactory())) {
        persister.setValue(entity.instance, i, earlier[i]);
      }
    }
  }

  /**
   * Returns whether the session now has another collection in place of this one. Updating it in
   * place would break a caller that iterates over it.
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

    boolean hasChanged = !Objects.deepEquals(earlier.disassemble(role), current.disassemble(role));
    context.addCollectionByKey(key, hasChanged ? current : earlier);
    discard(hasChanged ? earlier : current);

    return hasChanged;
  }
}
