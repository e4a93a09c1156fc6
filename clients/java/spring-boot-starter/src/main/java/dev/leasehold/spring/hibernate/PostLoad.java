package dev.leasehold.spring.hibernate;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventSource;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.jspecify.annotations.Nullable;
import org.springframework.util.ReflectionUtils;

/**
 * Runs an entity's {@code @PostLoad} callbacks again, so that the fields which they derive follow
 * the new values.
 *
 * <p>Callbacks also set defaults, which must not replace the application's values merely because of
 * the request's own write. A default is what they assign for the old and the new values alike.
 */
final class PostLoad {
  private final SessionImplementor session;
  private final ManagedEntity entity;

  /** What the callbacks assign for the old values. */
  private @Nullable Map<Field, @Nullable Object> oldResults;

  PostLoad(SessionImplementor session, ManagedEntity entity) {
    this.session = session;
    this.entity = entity;
  }

  /** Runs the callbacks on the old values, and undoes their assignments. */
  void recordOldResults() {
    if (oldResults != null) {
      return;
    }

    Map<Field, @Nullable Object> before = readFields();
    run();

    Map<Field, @Nullable Object> results = readFields();
    results
        .entrySet()
        .removeIf(result -> Objects.equals(result.getValue(), before.get(result.getKey())));
    for (Field field : results.keySet()) {
      ReflectionUtils.setField(field, entity.instance, before.get(field));
    }
    oldResults = results;
  }

  void runWithoutDefaults() {
    Map<Field, @Nullable Object> before = readFields();
    run();
    if (oldResults == null) {
      return;
    }

    oldResults.forEach((field, oldResult) -> {
      // Null is no default: it clears a cache that the old values have filled.
      Object result = ReflectionUtils.getField(field, entity.instance);
      if (result != null && result.equals(oldResult)) {
        ReflectionUtils.setField(field, entity.instance, before.get(field));
      }
    });
  }

  void run() {
    // A callback expects a freshly loaded entity.
    if (entity.isModified()) {
      return;
    }

    PostLoadEvent event = new PostLoadEvent((EventSource) session);
    event.setEntity(entity.instance).setId(entity.entry.getId()).setPersister(entity.persister);

    HibernateListeners.registryOf(session.getFactory())
        .getEventListenerGroup(EventType.POST_LOAD)
        .fireEventOnEachListener(event, PostLoadEventListener::onPostLoad);
  }

  private Map<Field, @Nullable Object> readFields() {
    Map<Field, @Nullable Object> values = new HashMap<>();

    ReflectionUtils.doWithFields(
        entity.instance.getClass(),
        field -> values.put(field, field.get(entity.instance)),
        PostLoad::isApplicationState);
    return values;
  }

  private static boolean isApplicationState(Field field) {
    boolean isFromEnhancement = field.getName().startsWith("$$_hibernate_");
    return !Modifier.isStatic(field.getModifiers())
        && !isFromEnhancement
        && field.trySetAccessible();
  }
}
