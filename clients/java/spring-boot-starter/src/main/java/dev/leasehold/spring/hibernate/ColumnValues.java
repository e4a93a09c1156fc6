package dev.leasehold.spring.hibernate;

import java.math.BigDecimal;
import java.math.RoundingMode;
import java.sql.Blob;
import java.sql.Clob;
import java.sql.Timestamp;
import java.time.Instant;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.ZoneOffset;
import java.time.temporal.ChronoField;
import java.time.temporal.ChronoUnit;
import java.time.temporal.Temporal;
import java.util.Arrays;
import java.util.Collection;
import java.util.Date;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.function.BiPredicate;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.hibernate.engine.spi.EntityKey;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.metamodel.MappingMetamodel;
import org.hibernate.metamodel.mapping.JdbcMapping;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.proxy.HibernateProxy;
import org.hibernate.proxy.LazyInitializer;
import org.hibernate.type.CompositeType;
import org.hibernate.type.SqlTypes;
import org.hibernate.type.Type;
import org.hibernate.type.descriptor.java.JavaType;
import org.hibernate.type.format.FormatMapper;
import org.jspecify.annotations.Nullable;

/** Compares values by what their columns would hold, so that they need no {@code equals}. */
final class ColumnValues {
  private static final List<ChronoUnit> TIME_PRECISIONS =
      List.of(ChronoUnit.MICROS, ChronoUnit.MILLIS, ChronoUnit.SECONDS);

  /** The code that {@code SqlTypes} has since Hibernate 7. */
  private static final int JSON_ARRAY = 3018;

  /** The scale of the decimal columns that Hibernate creates. */
  private static final int DEFAULT_SCALE = 2;

  private final SessionImplementor session;

  ColumnValues(SessionImplementor session) {
    this.session = session;
  }

  /** Ignores collections. */
  boolean isSame(Type type, @Nullable Object left, @Nullable Object right) {
    return matches(type, left, right, (first, second) -> false);
  }

  /** Returns whether the database, which rounds and pads, would store one value as the other. */
  boolean isStoredAs(Type type, @Nullable Object written, @Nullable Object stored) {
    return matches(type, written, stored, ColumnValues::isRoundedByColumn);
  }

  /** Also allows for differences that another writer could cause just as well. */
  boolean mayBeStoredAs(Type type, @Nullable Object written, @Nullable Object stored) {
    return matches(type, written, stored, ColumnValues::mayBeNormalized);
  }

  /**
   * Returns whether two writers that both make this change want it only once, as with a status. Two
   * that both lower a stock from 100 to 99 do not.
   */
  static boolean isIdempotentChange(Type type, @Nullable Object before, @Nullable Object after) {
    if (after instanceof String text) {
      return !isJson(text);
    }
    if (after instanceof Temporal || after instanceof Date) {
      return before == null;
    }
    return after == null
        || after instanceof Boolean
        || after instanceof Enum
        || type.isEntityType();
  }

  /** Returns the columns that an update has changed. An unknown value counts as changed. */
  Set<String> changedColumns(EntityPersister type, Object @Nullable [] before, Object[] after) {
    Set<String> names = new HashSet<>();

    for (int i = 0; i < after.length; i++) {
      Type property = type.getPropertyTypes()[i];
      if (ManagedEntity.isVirtual(property) || !ManagedEntity.isFetched(after[i])) {
        continue;
      }
      if (before != null
          && ManagedEntity.isFetched(before[i])
          && isSame(property, before[i], after[i])) {
        continue;
      }

      type.getAttributeMapping(i)
          .forEachSelectable(
              (index, column) -> names.add(SqlText.simpleName(column.getSelectionExpression())));
    }
    return names;
  }

  /** Returns false for a LOB, or if a converter encrypts a value that has no {@code equals}. */
  boolean isComparable(Type type, @Nullable Object value) {
    if (isLob(value)) {
      return false;
    }
    if (value == null || !(type instanceof CompositeType embedded)) {
      return isSame(type, value, type.deepCopy(value, session.getFactory()));
    }

    Type[] types = embedded.getSubtypes();
    Object[] parts = partsOf(embedded, value);
    return IntStream.range(0, types.length).allMatch(i -> isComparable(types[i], parts[i]));
  }

  static boolean isLob(@Nullable Object value) {
    return value instanceof Blob || value instanceof Clob;
  }

  /** Identifies an entity of any session, without loading it. Returns null if it has no ID yet. */
  @Nullable EntityKey keyOf(Object entity) {
    MappingMetamodel model = session.getFactory().getMappingMetamodel();

    LazyInitializer proxy = HibernateProxy.extractLazyInitializer(entity);
    if (proxy != null) {
      return new EntityKey(
          proxy.getInternalIdentifier(), model.getEntityDescriptor(proxy.getEntityName()));
    }

    EntityPersister type = session.getEntityPersister(null, entity);
    Object id = type.getIdentifier(entity, session);
    return id == null ? null : new EntityKey(id, type);
  }

  Set<EntityKey> keysOf(Collection<?> entities) {
    return entities.stream()
        .filter(Objects::nonNull)
        .map(this::keyOf)
        .filter(Objects::nonNull)
        .collect(Collectors.toCollection(HashSet::new));
  }

  /** An embedded value is null if all of its columns are. */
  Object[] partsOf(CompositeType type, @Nullable Object value) {
    return value == null
        ? new Object[type.getSubtypes().length]
        : type.getPropertyValues(value, session);
  }

  @SuppressWarnings("ReferenceEquality")
  private boolean matches(
      Type type,
      @Nullable Object left,
      @Nullable Object right,
      BiPredicate<Object, Object> isClose) {
    if (left == right || type.isCollectionType()) {
      return true;
    }
    if (type.isAssociationType()) {
      return left != null && right != null && Objects.equals(keyOf(left), keyOf(right));
    }

    if (type instanceof CompositeType embedded) {
      Type[] types = embedded.getSubtypes();
      Object[] leftParts = partsOf(embedded, left);
      Object[] rightParts = partsOf(embedded, right);
      return IntStream.range(0, types.length)
          .allMatch(i -> matches(types[i], leftParts[i], rightParts[i], isClose));
    }

    Object leftColumn = toColumn(type, left);
    Object rightColumn = toColumn(type, right);
    if (Objects.deepEquals(leftColumn, rightColumn)) {
      return true;
    }
    if (left != null && right != null && type.isEqual(left, right, session.getFactory())) {
      return true;
    }
    return leftColumn != null && rightColumn != null && isClose.test(leftColumn, rightColumn);
  }

  @SuppressWarnings("unchecked")
  private @Nullable Object toColumn(Type type, @Nullable Object value) {
    if (!(type instanceof JdbcMapping column)) {
      return value;
    }

    Object converted = column.convertToRelationalValue(value);
    int code = column.getJdbcType().getDefaultSqlTypeCode();
    boolean isJson = code == SqlTypes.JSON || code == JSON_ARRAY;
    if (converted == null || converted instanceof String || !isJson) {
      return converted;
    }

    FormatMapper json = session.getFactory().getSessionFactoryOptions().getJsonFormatMapper();
    return json.toString(converted, (JavaType<Object>) column.getJdbcJavaType(), session);
  }

  /** In a column without a fixed scale, another writer may well have replaced 0.40 with 0. */
  private static boolean isRoundedByColumn(Object written, Object stored) {
    if (written instanceof BigDecimal exact
        && stored instanceof BigDecimal rounded
        && rounded.scale() < DEFAULT_SCALE) {
      return exact.compareTo(rounded) == 0;
    }
    return isRounded(written, stored);
  }

  private static boolean isRounded(Object written, Object stored) {
    if (written instanceof BigDecimal exact && stored instanceof BigDecimal rounded) {
      return exact.setScale(rounded.scale(), RoundingMode.HALF_UP).compareTo(rounded) == 0;
    }
    if (written instanceof String text && stored instanceof String padded) {
      return text.stripTrailing().equals(padded.stripTrailing());
    }

    Instant exact = toInstant(written);
    Instant rounded = toInstant(stored);
    if (exact == null || rounded == null) {
      return false;
    }

    for (ChronoUnit unit : TIME_PRECISIONS) {
      Instant nearest = exact.plus(unit.getDuration().dividedBy(2)).truncatedTo(unit);
      if (rounded.equals(nearest) || rounded.equals(exact.truncatedTo(unit))) {
        return true;
      }
    }
    return rounded.equals(exact);
  }

  @SuppressWarnings("JavaUtilDate")
  private static @Nullable Instant toInstant(Object value) {
    if (value instanceof Timestamp time) {
      return time.toInstant();
    }
    if (value instanceof Date time) {
      return Instant.ofEpochMilli(time.getTime());
    }
    if (value instanceof LocalDateTime time) {
      return time.toInstant(ZoneOffset.UTC);
    }
    if (value instanceof LocalTime time) {
      return Instant.EPOCH.plusNanos(time.toNanoOfDay());
    }
    if (value instanceof Temporal time && time.isSupported(ChronoField.INSTANT_SECONDS)) {
      return Instant.from(time);
    }
    return null;
  }

  /** Covers a double in a decimal column, and JSON text that the database has reformatted. */
  private static boolean mayBeNormalized(Object written, Object stored) {
    if (written instanceof Double exact && stored instanceof Double rounded) {
      return Double.isFinite(exact)
          && Double.isFinite(rounded)
          && isRounded(BigDecimal.valueOf(exact), BigDecimal.valueOf(rounded));
    }
    if (written instanceof String text && stored instanceof String formatted && isJson(text)) {
      return sortedTokens(text).equals(sortedTokens(formatted));
    }
    return isRounded(written, stored);
  }

  private static boolean isJson(String text) {
    return text.startsWith("{") || text.startsWith("[");
  }

  private static List<String> sortedTokens(String json) {
    return Arrays.stream(json.replaceAll("\\s", "").split("[,{}]")).sorted().toList();
  }
}
