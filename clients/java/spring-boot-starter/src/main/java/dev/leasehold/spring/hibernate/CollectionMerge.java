package dev.leasehold.spring.hibernate;

import dev.leasehold.spring.hibernate.CollectionRows.Row;
import java.lang.reflect.Parameter;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import org.hibernate.Hibernate;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.type.EntityType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;

/**
 * Replaces a loaded collection if another writer has changed it. Updating it in place would break a
 * caller that iterates over it.
 *
 * <p>If the request may have caused the difference, the method gets a {@link StandIn}, unless one
 * of its arguments leads to the collection's owner.
 */
final class CollectionMerge {
  private final SessionRefresh refresh;
  private final ManagedEntity owner;

  /** The owner's property that is the collection, or an embedded value that contains it. */
  private final int property;

  private final PersistentCollection<?> own;
  private final PersistentCollection<?> stored;
  private final CollectionEntry entry;
  private final CollectionPersister role;
  private final CollectionRows rows;
  private final Type elementType;

  CollectionMerge(
      SessionRefresh refresh,
      ManagedEntity owner,
      int property,
      PersistentCollection<?> own,
      PersistentCollection<?> stored) {
    this.refresh = refresh;
    this.owner = owner;
    this.property = property;
    this.own = own;
    this.stored = stored;
    this.entry = refresh.context.getCollectionEntry(own);
    this.role = entry.getLoadedPersister();
    this.rows = new CollectionRows(refresh.session, role);
    this.elementType = rows.elementType;
  }

  PersistentCollection<?> stored() {
    return stored;
  }

  /** An unloaded collection needs no merge, unless the application's own one hides it. */
  boolean isNeeded() {
    return own.wasInitialized() || isHiddenFromMethod();
  }

  private boolean isHiddenFromMethod() {
    return role.isInverse()
        && !isEmbedded()
        && !owner.hasValue(property, own)
        && rows.canCopyChanges(own)
        && refresh.arguments.leadingTo(owner).isEmpty();
  }

  void merge() {
    if (isHiddenFromMethod()) {
      installStandIn();
      return;
    }

    SessionRefresh.Writer writer = findWriter();
    if (writer == SessionRefresh.Writer.THIS_REQUEST && !needsRehash()) {
      if (mayMisleadMethod() && canStandIn()) {
        installStandIn();
      }
      return;
    }

    Doubt doubt = writer == SessionRefresh.Writer.UNKNOWN ? Doubt.OWN_WRITE : findDoubt();
    if (doubt == null) {
      replace();
    } else {
      mergeInDoubt(doubt);
    }
  }

  /** Even a complete result of a filtered query may have members that no longer pass the filter. */
  private boolean mayMisleadMethod() {
    boolean differs = !rows.isSame(rows.snapshotOf(own), rows.of(stored), /* mayBeRounded= */ true);
    return differs || mayBeFiltered();
  }

  private void mergeInDoubt(Doubt doubt) {
    Optional<Parameter> argument = refresh.arguments.leadingTo(owner);
    boolean hasStoredMembers = hasStoredMembers();

    if (hasStoredMembers && needsRehash() && !rows.isModified(own)) {
      replace();
    } else if (canStandIn()) {
      installStandIn();
    } else if (!isSupported()) {
      owner.doubts.add(doubt.about(role.getRole()));
      if (doubt == Doubt.UNSUPPORTED && isComparable()) {
        rejectChanges();
      }
    } else if (argument.isPresent()) {
      owner.doubts.add(doubt.about(role.getRole(), argument.get()));
    } else if (!hasStoredMembers || !role.isInverse()) {
      // The unflushed change does more than repeat what the members' own rows say.
      throw ManagedEntity.conflict(role.getRole());
    }
  }

  /**
   * Another writer has changed the collection, so a change that builds on its members must fail.
   */
  private void rejectChanges() {
    // The check lasts as long as the session, so it must not keep this refresh's copies alive.
    ManagedEntity entity = owner;
    CollectionRows members = rows;
    PersistentCollection<?> outdated = own;
    int index = property;

    owner.rejectFlushIf(
        () ->
            entity.isManaging(outdated)
                && (members.isModified(outdated) || !entity.contains(index, outdated)),
        role.getRole());
  }

  private boolean hasStoredMembers() {
    return owner.hasValue(property, own)
        && rows.isSame(rows.of(own), rows.of(stored), /* mayBeRounded= */ false);
  }

  private boolean canStandIn() {
    return refresh.arguments.leadingTo(owner).isEmpty()
        && isSupported()
        && owner.hasValue(property, own)
        && (rows.canCopyChanges(own) || !rows.isModified(own));
  }

  private void installStandIn() {
    boolean isFiltered = own.wasInitialized() && mayBeFiltered();
    boolean differs =
        isFiltered && !rows.isSame(rows.snapshotOf(own), rows.of(stored), /* mayBeRounded= */ true);
    boolean mayHideMembers = isFiltered && rows.of(own).size() < rows.of(stored).size();

    StandIn standIn = StandIn.install(refresh, owner, property, own, stored);
    if (differs && refresh.arguments.areUnknown()) {
      standIn.rejectLazyLoad();
    } else if (mayHideMembers) {
      refresh.hooks.afterTransaction(standIn::adviseIfFullyLoaded);
    }
  }

  /** An unchanged collection counts as the request's own. */
  private SessionRefresh.Writer findWriter() {
    List<Row> earlier = rows.snapshotOf(own);
    List<Row> current = rows.of(stored);
    boolean wasFlushed = refresh.history.wasFlushed(entry);

    // In these collections, the members' own rows decide who belongs.
    if (elementType.isEntityType() && (role.isInverse() || role.isOneToMany())) {
      Set<EntityKey> earlierKeys = rows.keysOf(earlier);
      Set<EntityKey> currentKeys = rows.keysOf(current);
      if (!earlierKeys.equals(currentKeys)) {
        return refresh.writerOf(earlierKeys, currentKeys, wasFlushed && role.isInverse());
      }
    }

    if (rows.isSame(earlier, current, /* mayBeRounded= */ wasFlushed)) {
      return SessionRefresh.Writer.THIS_REQUEST;
    }

    // A write to a member can change its map key, or hide it behind a restriction.
    boolean dependsOnMembers = role.isInverse() || hasRestriction();
    boolean mayBeOwn = dependsOnMembers && refresh.history.hasWrittenSince(owner.note);
    return mayBeOwn ? SessionRefresh.Writer.UNKNOWN : SessionRefresh.Writer.ANOTHER;
  }

  private boolean hasRestriction() {
    return role.hasWhereRestrictions()
        || (elementType instanceof EntityType member
            && ManagedEntity.isRestricted(
                member.getAssociatedEntityPersister(refresh.session.getFactory())));
  }

  /** A set no longer finds a member whose hash code has changed. */
  private boolean needsRehash() {
    return elementType.isEntityType()
        && own instanceof Set<?> set
        && !Collections.disjoint(refresh.updated, refresh.columns.keysOf(set))
        && !set.containsAll(new ArrayList<>(set));
  }

  private @Nullable Doubt findDoubt() {
    if (mayBeFiltered()) {
      return Doubt.FILTERED;
    }

    // Hibernate never stores an inverse collection that the application has assigned.
    boolean isAssigned = role.isInverse() && own.isDirectlyAccessible() && owner.note.isLoaded;
    if (isAssigned || mayBeWrittenDirectly()) {
      return Doubt.OWN_WRITE;
    }
    return isSupported() ? null : Doubt.UNSUPPORTED;
  }

  /**
   * A write to a joined table may concern only other rows. So it counts only if the method sees the
   * stored members anyway, where it spares a caller that has repeated the write in memory.
   */
  private boolean mayBeWrittenDirectly() {
    Set<String> tables = tables();
    if (canStandIn() || (role.isInverse() && hasStoredMembers())) {
      tables.addAll(tables.stream().map(SqlText::joined).toList());
    }
    return !refresh.history.directWritesSince(owner.note, tables).isEmpty();
  }

  /**
   * A stand-in also suits a complete collection, and spares the caller's unflushed changes. So a
   * join is trusted to keep all members only if the method cannot get one.
   */
  private boolean mayBeFiltered() {
    Set<String> tables = tables();
    return refresh.history.mayBeFiltered(entry, tables)
        || (refresh.history.wasInnerJoined(entry, tables) && canStandIn());
  }

  private boolean isSupported() {
    return !isEmbedded() && !role.isArray() && isComparable();
  }

  private boolean isComparable() {
    return rows.of(stored).stream()
        .allMatch(row -> refresh.columns.isComparable(elementType, row.element()));
  }

  private boolean isEmbedded() {
    return !owner.persister.getPropertyTypes()[property].isCollectionType();
  }

  private Set<String> tables() {
    Set<String> tables = new HashSet<>();

    for (String table : role.getCollectionSpaces()) {
      tables.add(SqlText.simpleName(table));
    }
    if (elementType instanceof EntityType member) {
      tables.addAll(
          ManagedEntity.tablesOf(
              member.getAssociatedEntityPersister(refresh.session.getFactory())));
    }
    return tables;
  }

  private void replace() {
    if (rows.isModified(own) || !owner.hasValue(property, own)) {
      throw ManagedEntity.conflict(role.getRole());
    }

    owner.rejectFlushIf(() -> rows.isModified(own), role.getRole());

    // Load it now, since a view may read it after a rollback has cleared the session.
    Hibernate.initialize(owner.replaceCollection(property, own));
    owner.isChangedElsewhere = true;
  }
}
