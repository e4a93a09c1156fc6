package dev.leasehold.spring.hibernate;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Deque;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.hibernate.Hibernate;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.EntityType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;
import org.springframework.util.ObjectUtils;

/**
 * Replaces a loaded collection if another writer has changed it. Updating it in place would break a
 * caller that iterates over it.
 */
final class CollectionMerge {
  /** An element, with its map key or list position if the database stores one. */
  private record Row(@Nullable Object index, @Nullable Object element) {}

  private final SessionRefresh refresh;
  private final ManagedEntity owner;

  /** The owner's property that is the collection, or an embedded value that contains it. */
  private final int property;

  private final PersistentCollection<?> own;
  private final PersistentCollection<?> stored;
  private final CollectionEntry entry;
  private final CollectionPersister role;
  private final CollectionType type;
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
    this.type = typeOf(role);
    this.elementType = type.getElementType(refresh.session.getFactory());
  }

  PersistentCollection<?> stored() {
    return stored;
  }

  void merge() {
    SessionRefresh.Writer writer = findWriter();
    if (writer == SessionRefresh.Writer.THIS_REQUEST && !needsRehash()) {
      return;
    }

    Doubt doubt = writer == SessionRefresh.Writer.UNKNOWN ? Doubt.OWN_WRITE : findDoubt();
    if (doubt == null) {
      replace();
    } else {
      owner.doubts.add(doubt.about(role.getRole()));
    }
  }

  /** An unchanged collection counts as the request's own. */
  private SessionRefresh.Writer findWriter() {
    List<Row> earlier = snapshotRows();
    List<Row> current = rowsOf(stored.getValue());
    boolean wasFlushed = refresh.history.wasFlushed(entry);

    // In these collections, the members' own rows decide who belongs.
    if (elementType.isEntityType() && (role.isInverse() || role.isOneToMany())) {
      Set<EntityKey> earlierKeys = keysOf(earlier);
      Set<EntityKey> currentKeys = keysOf(current);
      if (!earlierKeys.equals(currentKeys)) {
        return refresh.writerOf(earlierKeys, currentKeys, wasFlushed && role.isInverse());
      }
    }

    if (isSame(earlier, current, /* mayBeRounded= */ wasFlushed)) {
      return SessionRefresh.Writer.THIS_REQUEST;
    }

    // A write to a member can change its map key, or hide it behind a restriction.
    boolean dependsOnMembers = role.isInverse() || hasRestriction();
    boolean mayBeOwn = dependsOnMembers && refresh.history.hasWrittenSince(owner.note);
    return mayBeOwn ? SessionRefresh.Writer.UNKNOWN : SessionRefresh.Writer.ANOTHER;
  }

  private boolean hasRestriction() {
    return ManagedEntity.mayHaveCondition(role)
        || (elementType instanceof EntityType member
            && ManagedEntity.isRestricted(
                member.getAssociatedEntityPersister(refresh.session.getFactory())));
  }

  /** A set no longer finds a member whose hash code another writer has changed. */
  private boolean needsRehash() {
    return elementType.isEntityType()
        && own instanceof Set<?> set
        && !Collections.disjoint(refresh.changedElsewhere, refresh.keysOf(set))
        && !set.containsAll(new ArrayList<>(set));
  }

  private @Nullable Doubt findDoubt() {
    Set<String> tables = tables();
    if (refresh.history.mayBeFiltered(entry, tables)) {
      return Doubt.FILTERED;
    }

    // Hibernate never stores an inverse collection that the application has assigned.
    boolean isAssigned = role.isInverse() && own.isDirectlyAccessible() && owner.note.isLoaded;
    if (isAssigned || !refresh.history.directWritesSince(owner.note, tables).isEmpty()) {
      return Doubt.OWN_WRITE;
    }

    boolean isEmbedded = !owner.persister.getPropertyTypes()[property].isCollectionType();
    boolean isComparable =
        rowsOf(stored.getValue()).stream()
            .allMatch(row -> refresh.columns.isComparable(elementType, row.element()));
    return isEmbedded || role.isArray() || !isComparable ? Doubt.UNSUPPORTED : null;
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

  @SuppressWarnings("ReferenceEquality")
  private void replace() {
    if (isModified() || owner.persister.getValue(owner.instance, property) != own) {
      throw ManagedEntity.conflict(role.getRole());
    }

    owner.discard(own);
    owner.rejectFlushIf(this::isModified, role.getRole());

    // Load it now, since a view may read it after a rollback has cleared the session.
    Object current =
        type.getCollection(entry.getLoadedKey(), refresh.session, owner.instance, false);
    Hibernate.initialize(current);

    owner.persister.setValue(owner.instance, property, current);
    owner.loaded[property] = current;
    owner.hasChanged = true;
  }

  /** The flag misses changes inside of an element, and those that bypass Hibernate's wrapper. */
  private boolean isModified() {
    return own.isDirty()
        || !isSame(snapshotRows(), rowsOf(own.getValue()), /* mayBeRounded= */ false);
  }

  /** Returns the rows that the session has last read or written. */
  private List<Row> snapshotRows() {
    Object snapshot = own.getStoredSnapshot();

    // An immutable collection has no snapshot, and that of a set is a map.
    if (snapshot == null) {
      return rowsOf(own.getValue());
    }
    if (snapshot instanceof Map<?, ?> map && !(own instanceof Map)) {
      return rowsOf(map.values());
    }
    return rowsOf(snapshot);
  }

  private List<Row> rowsOf(Object content) {
    List<Row> rows = new ArrayList<>();
    if (content instanceof Map<?, ?> map) {
      map.forEach((key, element) -> rows.add(new Row(key, element)));
      return rows;
    }

    Object[] elements =
        content instanceof Collection<?> all ? all.toArray() : ObjectUtils.toObjectArray(content);
    for (int i = 0; i < elements.length; i++) {
      rows.add(new Row(role.hasIndex() ? i : null, elements[i]));
    }
    return rows;
  }

  private Set<EntityKey> keysOf(List<Row> rows) {
    return refresh.keysOf(rows.stream().map(Row::element).toList());
  }

  private boolean isSame(List<Row> earlier, List<Row> current, boolean mayBeRounded) {
    // A fetch join can repeat the entities in a list.
    if (elementType.isEntityType() && !role.hasIndex()) {
      return keysOf(earlier).equals(keysOf(current));
    }

    // Hibernate stores no row for a null element.
    Deque<Row> unmatched = new ArrayDeque<>(current);
    unmatched.removeIf(row -> row.element() == null);

    for (Row row : earlier) {
      if (row.element() != null && !removeMatch(unmatched, row, mayBeRounded)) {
        return false;
      }
    }
    return unmatched.isEmpty();
  }

  private boolean removeMatch(Deque<Row> candidates, Row row, boolean mayBeRounded) {
    Iterator<Row> iterator = candidates.iterator();

    while (iterator.hasNext()) {
      if (matches(row, iterator.next(), mayBeRounded)) {
        iterator.remove();
        return true;
      }
    }
    return false;
  }

  @SuppressWarnings({"deprecation", "removal"}) // the mapping model offers no Type
  private boolean matches(Row earlier, Row current, boolean mayBeRounded) {
    ColumnValues columns = refresh.columns;
    if (role.hasIndex() && !columns.isSame(role.getIndexType(), earlier.index(), current.index())) {
      return false;
    }

    return mayBeRounded
        ? columns.isStoredAs(elementType, earlier.element(), current.element())
        : columns.isSame(elementType, earlier.element(), current.element());
  }

  @SuppressWarnings({"deprecation", "removal"}) // the mapping model offers no Type
  private static CollectionType typeOf(CollectionPersister role) {
    return role.getCollectionType();
  }
}
