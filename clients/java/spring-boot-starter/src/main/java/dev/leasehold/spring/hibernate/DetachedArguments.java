package dev.leasehold.spring.hibernate;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;
import org.hibernate.Hibernate;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;
import org.jspecify.annotations.Nullable;

/** Finds the detached entities among a fenced method's arguments, which no refresh can reach. */
final class DetachedArguments {
  private final SessionImplementor session;
  private final Map<EntityPersister, List<Object>> idsByType = new LinkedHashMap<>();

  DetachedArguments(SessionImplementor session, @Nullable Object[] arguments) {
    this.session = session;

    for (Object argument : arguments) {
      if (argument != null && Hibernate.isInitialized(argument)) {
        elementsOf(argument).forEach(this::addIfUnmanaged);
      }
    }
  }

  private static Collection<?> elementsOf(Object argument) {
    if (argument instanceof Collection<?> elements) {
      return elements;
    }
    if (argument instanceof Object[] elements) {
      return Arrays.asList(elements);
    }
    if (argument instanceof Map<?, ?> map) {
      return Stream.concat(map.keySet().stream(), map.values().stream()).toList();
    }
    if (argument instanceof Optional<?> optional) {
      return optional.stream().toList();
    }
    return List.of(argument);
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
      idsByType.computeIfAbsent(type, unused -> new ArrayList<>()).add(id);
    }
  }

  boolean isEmpty() {
    return idsByType.isEmpty();
  }

  /** Only the database can tell a detached entity from a new one with an assigned ID. */
  List<String> doubts(StoredCopies copies) {
    List<String> doubts = new ArrayList<>();

    idsByType.forEach(
        (type, ids) -> {
          if (EntityTable.exists(session, type)
              && copies.read(type, ids).stream().anyMatch(Objects::nonNull)) {
            doubts.add(Doubt.DETACHED.about(type.getEntityName()));
          }
        });
    return doubts;
  }
}
