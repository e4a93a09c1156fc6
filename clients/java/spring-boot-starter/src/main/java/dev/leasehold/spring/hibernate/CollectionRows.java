package dev.leasehold.spring.hibernate;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Deque;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.hibernate.collection.spi.PersistentBag;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.collection.spi.PersistentSet;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;
import org.springframework.util.ObjectUtils;

/** Compares the collections of one property by the rows that would store them. */
final class CollectionRows {
  /** An element, with its map key or list position if the database stores one. */
  record Row(@Nullable Object index, @Nullable Object element) {}

  final Type elementType;

  private final CollectionPersister role;
  private final ColumnValues columns;
  private final SessionFactoryImplementor factory;

  CollectionRows(SessionImplementor session, CollectionPersister role) {
    this.role = role;
    this.factory = session.getFactory();
    this.columns = new ColumnValues(session);
    this.elementType = typeOf(role).getElementType(session.getFactory());
  }

  /** The flag misses changes inside of an element, and those that bypass Hibernate's wrapper. */
  boolean isModified(PersistentCollection<?> collection) {
    return collection.isDirty()
        || (collection.wasInitialized()
            && !isSame(snapshotOf(collection), of(collection), /* mayBeRounded= */ false));
  }

  /** Only entities have an identity, and positions or keys could collide. */
  boolean canCopyChanges(PersistentCollection<?> collection) {
    return elementType.isEntityType()
        && (collection instanceof PersistentBag || collection instanceof PersistentSet);
  }

  /** Repeats in the target the additions and removals that lead from one state to the other. */
  @SuppressWarnings("unchecked")
  void copyChanges(Collection<?> before, Collection<?> after, PersistentCollection<?> target) {
    Collection<Object> members = (Collection<Object>) target;
    Set<EntityKey> earlier = columns.keysOf(before);

    Set<EntityKey> removed = new HashSet<>(earlier);
    removed.removeAll(columns.keysOf(after));
    if (!removed.isEmpty()) {
      members.removeIf(member -> member != null && removed.contains(columns.keyOf(member)));
    }

    List<Object> added = new ArrayList<>(after);
    added.removeIf(member -> member == null || earlier.contains(columns.keyOf(member)));
    if (!added.isEmpty()) {
      Set<EntityKey> present = columns.keysOf(members);
      added.removeIf(member -> present.contains(columns.keyOf(member)));
      members.addAll(added);
    }
  }

  List<?> snapshotMembers(PersistentCollection<?> collection) {
    return snapshotOf(collection).stream().map(Row::element).toList();
  }

  List<Row> of(PersistentCollection<?> collection) {
    return rowsOf(collection.getValue());
  }

  /** Returns rows that later changes leave alone. Of an unloaded collection, only its additions. */
  List<Row> copyOf(PersistentCollection<?> collection) {
    if (!collection.wasInitialized()) {
      List<Row> added = new ArrayList<>();
      collection.queuedAdditionIterator().forEachRemaining(each -> added.add(new Row(null, each)));
      return List.copyOf(added);
    }

    return of(collection).stream()
        .map(row -> new Row(row.index(), elementType.deepCopy(row.element(), factory)))
        .toList();
  }

  /** Takes the value of an entity's property, which need not be one of Hibernate's wrappers. */
  List<Row> ofValue(@Nullable Object value) {
    return value == null ? List.of() : rowsOf(value);
  }

  /** Returns the rows that the session has last read or written. */
  List<Row> snapshotOf(PersistentCollection<?> collection) {
    Object snapshot = collection.getStoredSnapshot();

    // An immutable collection has no snapshot, and that of a set is a map.
    if (snapshot == null) {
      return of(collection);
    }
    if (snapshot instanceof Map<?, ?> map && !(collection instanceof Map)) {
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

  Set<EntityKey> keysOf(List<Row> rows) {
    return columns.keysOf(rows.stream().map(Row::element).toList());
  }

  boolean isSame(List<Row> earlier, List<Row> current, boolean mayBeRounded) {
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
    if (role.hasIndex() && !columns.isSame(role.getIndexType(), earlier.index(), current.index())) {
      return false;
    }

    return mayBeRounded
        ? columns.isStoredAs(elementType, earlier.element(), current.element())
        : columns.isSame(elementType, earlier.element(), current.element());
  }

  @SuppressWarnings({"deprecation", "removal"}) // the mapping model offers no Type
  static CollectionType typeOf(CollectionPersister role) {
    return role.getCollectionType();
  }
}
