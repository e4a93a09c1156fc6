package dev.leasehold.spring;

import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.persister.collection.CollectionPersister;
import org.jspecify.annotations.Nullable;

/** Compares a loaded collection with the one that was just read from the database. */
final class CollectionContent {
  private CollectionContent() {}

  /** Compares entities by their IDs, and the order only if the database stores it. */
  static boolean isEqual(
      PersistentCollection<?> earlier, PersistentCollection<?> current, CollectionPersister role) {
    // A set no longer finds an element whose hash code has changed.
    if (earlier instanceof Set<?> set && !set.containsAll(Arrays.asList(set.toArray()))) {
      return false;
    }

    Object[] earlierValues = (Object[]) earlier.disassemble(role);
    Object[] currentValues = (Object[]) current.disassemble(role);
    boolean isMap = earlier instanceof Map;
    if (role.hasIndex() && !isMap) {
      return Objects.deepEquals(earlierValues, currentValues);
    }

    // In a map's values, each key is followed by its element.
    int entryLength = isMap ? 2 : 1;
    return count(earlierValues, entryLength).equals(count(currentValues, entryLength));
  }

  private static Map<List<?>, Integer> count(Object[] values, int entryLength) {
    Map<List<?>, Integer> counts = new HashMap<>();

    for (int i = 0; i < values.length; i += entryLength) {
      counts.merge(toList(Arrays.copyOfRange(values, i, i + entryLength)), 1, Integer::sum);
    }
    return counts;
  }

  /** An embedded value is an array, which would equal only itself. */
  private static List<?> toList(@Nullable Object[] values) {
    return Arrays.stream(values)
        .map(value -> value instanceof Object[] parts ? toList(parts) : value)
        .toList();
  }
}
