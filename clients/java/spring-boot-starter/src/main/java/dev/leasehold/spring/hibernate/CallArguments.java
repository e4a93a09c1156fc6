package dev.leasehold.spring.hibernate;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.ConcurrentModificationException;
import java.util.EventObject;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;
import org.hibernate.Hibernate;
import org.hibernate.LazyInitializationException;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.proxy.HibernateProxy;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanUtils;
import org.springframework.util.ReflectionUtils;

/** Finds the entities among a fenced method's arguments. No refresh can reach a detached one. */
final class CallArguments {
  /** Bounds the search in an argument that leads into the application's beans. */
  private static final int MAX_DEPTH = 12;

  private final SessionImplementor session;
  private final @Nullable Object[] arguments;
  private final Map<EntityPersister, List<Object>> detachedIds = new LinkedHashMap<>();

  /** Null until a decision depends on it. */
  private @Nullable Boolean arePlain;

  CallArguments(SessionImplementor session, @Nullable Object[] arguments) {
    this.session = session;
    this.arguments = arguments;

    for (Object argument : arguments) {
      if (argument != null && Hibernate.isInitialized(argument)) {
        elementsOf(argument).orElse(List.of(argument)).forEach(this::addIfUnmanaged);
      }
    }
  }

  /** Returns nothing if the argument is no container. */
  private static Optional<Collection<?>> elementsOf(Object argument) {
    if (argument instanceof Collection<?> elements) {
      return Optional.of(elements);
    }
    if (argument instanceof Object[] elements) {
      return Optional.of(Arrays.asList(elements));
    }
    if (argument instanceof Map<?, ?> map) {
      return Optional.of(Stream.concat(map.keySet().stream(), map.values().stream()).toList());
    }
    if (argument instanceof Optional<?> optional) {
      return Optional.of(optional.stream().toList());
    }
    return Optional.empty();
  }

  private void addIfUnmanaged(@Nullable Object value) {
    // A proxy that was never loaded has nothing but its ID.
    if (value == null || !Hibernate.isInitialized(value)) {
      return;
    }

    Object entity = Hibernate.unproxy(value);
    EntityPersister type =
        session.getFactory().getMappingMetamodel().findEntityDescriptor(entity.getClass());
    if (type == null || session.getPersistenceContextInternal().isEntryFor(entity)) {
      return;
    }

    Object id = type.getIdentifier(entity, session);
    if (id != null && !Boolean.TRUE.equals(type.isTransient(entity, session))) {
      detachedIds.computeIfAbsent(type, unused -> new ArrayList<>()).add(id);
    }
  }

  /** Returns whether the arguments are IDs and data only, so that the method loads what it uses. */
  boolean arePlain() {
    if (arePlain == null) {
      arePlain = isPlain(arguments, MAX_DEPTH, Collections.newSetFromMap(new IdentityHashMap<>()));
    }
    return arePlain;
  }

  private boolean isPlain(@Nullable Object value, int depth, Set<Object> visited) {
    if (value == null || BeanUtils.isSimpleProperty(value.getClass()) || !visited.add(value)) {
      return true;
    }
    if (depth == 0 || belongsToHibernate(value)) {
      return false;
    }

    try {
      Optional<Collection<?>> parts = elementsOf(value).or(() -> fieldValuesOf(value));
      return parts.isPresent()
          && parts.get().stream().allMatch(part -> isPlain(part, depth - 1, visited));
    } catch (ConcurrentModificationException | LazyInitializationException unreadable) {
      return false;
    }
  }

  private boolean belongsToHibernate(Object value) {
    return value instanceof HibernateProxy
        || value instanceof PersistentCollection
        || session.getPersistenceContextInternal().isEntryFor(value);
  }

  /**
   * Returns nothing if a field that the JDK hides may refer to an entity. That holds for a wrapper
   * such as a stream or a future, but not for a value such as a {@code Duration}.
   */
  private static Optional<Collection<?>> fieldValuesOf(Object value) {
    List<Field> fields = new ArrayList<>();
    ReflectionUtils.doWithFields(
        value.getClass(), fields::add, field -> !Modifier.isStatic(field.getModifiers()));

    List<@Nullable Object> values = new ArrayList<>();
    for (Field field : fields) {
      if (field.trySetAccessible()) {
        values.add(ReflectionUtils.getField(field, value));
      } else if (isWrapper(field.getDeclaringClass())) {
        return Optional.empty();
      }
    }
    return Optional.of(values);
  }

  private static boolean isWrapper(Class<?> type) {
    return type.getTypeParameters().length > 0
        || type.isSynthetic()
        || Iterator.class.isAssignableFrom(type)
        || type == Proxy.class
        || type == EventObject.class;
  }

  boolean hasDetachedEntities() {
    return !detachedIds.isEmpty();
  }

  /** Only the database can tell a detached entity from a new one with an assigned ID. */
  List<String> doubts(StoredCopies copies) {
    List<String> doubts = new ArrayList<>();

    detachedIds.forEach(
        (type, ids) -> {
          if (EntityTable.exists(session, type)
              && copies.read(type, ids).stream().anyMatch(Objects::nonNull)) {
            doubts.add(Doubt.DETACHED.about(type.getEntityName()));
          }
        });
    return doubts;
  }
}
