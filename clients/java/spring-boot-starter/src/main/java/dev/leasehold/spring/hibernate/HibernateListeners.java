package dev.leasehold.spring.hibernate;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Consumer;
import org.hibernate.Hibernate;
import org.hibernate.boot.internal.SessionFactoryOptionsBuilder;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerGroup;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.AbstractCollectionEvent;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.LoadEventListener;
import org.hibernate.event.spi.PostInsertEvent;
import org.hibernate.event.spi.PostInsertEventListener;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.event.spi.PostUpdateEvent;
import org.hibernate.event.spi.PostUpdateEventListener;
import org.hibernate.event.spi.PreInsertEvent;
import org.hibernate.event.spi.PreInsertEventListener;
import org.hibernate.event.spi.PreUpdateEvent;
import org.hibernate.event.spi.PreUpdateEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.resource.jdbc.spi.StatementInspector;
import org.jspecify.annotations.Nullable;

/** Passes Hibernate's statements and events on to each session's {@link SessionHistory}. */
final class HibernateListeners {
  /** The registries identify the factories, which Spring may have wrapped in a proxy. */
  private static final Set<EventListenerRegistry> WATCHED =
      Collections.newSetFromMap(new WeakHashMap<>());

  private HibernateListeners() {}

  static synchronized void install(SessionFactoryImplementor factory) {
    EventListenerRegistry registry = registryOf(factory);
    if (!WATCHED.add(registry)) {
      return;
    }

    watchStatements(factory);
    watchLoads(registry.getEventListenerGroup(EventType.POST_LOAD));
    watchLookups(registry.getEventListenerGroup(EventType.LOAD));
    watchWrites(registry);
    watchCollections(registry);
  }

  static EventListenerRegistry registryOf(SessionFactoryImplementor factory) {
    return factory.getServiceRegistry().requireService(EventListenerRegistry.class);
  }

  /** Hibernate has no event for a query or a bulk update, and only one statement inspector. */
  static void watchStatements(SessionFactoryImplementor factory) {
    if (!(factory.getSessionFactoryOptions() instanceof SessionFactoryOptionsBuilder options)) {
      throw new IncompatibleClassChangeError(
          "the factory has no " + SessionFactoryOptionsBuilder.class);
    }

    StatementInspector configured = options.getStatementInspector();
    if (!(configured instanceof Inspector)) {
      options.applyStatementInspector(new Inspector(configured));
    }
  }

  /** Wraps Hibernate's listeners, so that no {@code @PostLoad} method runs for a copy. */
  private static void watchLoads(EventListenerGroup<PostLoadEventListener> group) {
    List<PostLoadEventListener> listeners = new ArrayList<>();
    group.fireEventOnEachListener(listeners, (listener, list) -> list.add(listener));

    PostLoadEventListener wrapper =
        event -> {
          if (!StoredCopies.owns(event.getSession())) {
            Internals.attempt(
                () -> SessionHistory.of(event.getSession()).noteLoad(event.getEntity()));
            listeners.forEach(listener -> listener.onPostLoad(event));
          }
        };

    group.clearListeners();
    group.appendListener(wrapper);
  }

  private static void watchLookups(EventListenerGroup<LoadEventListener> group) {
    group.appendListener((event, type) ->
        Internals.attempt(() -> {
          if (LoadEventListener.GET.equals(type) && Hibernate.isInitialized(event.getResult())) {
            Object entity = Hibernate.unproxy(event.getResult());
            SessionHistory.managing(entity).forEach(history -> history.noteLookup(entity));
          }
        }));
  }

  private static void watchWrites(EventListenerRegistry registry) {
    WriteListener listener = new WriteListener();

    registry.appendListeners(EventType.PRE_INSERT, listener);
    registry.appendListeners(EventType.POST_INSERT, listener);
    registry.appendListeners(EventType.PRE_UPDATE, listener);
    registry.appendListeners(EventType.POST_UPDATE, listener);
  }

  private static void watchCollections(EventListenerRegistry registry) {
    registry
        .getEventListenerGroup(EventType.INIT_COLLECTION)
        .appendListener(event -> Internals.attempt(() -> noteLazyLoad(event)));
    registry
        .getEventListenerGroup(EventType.POST_COLLECTION_UPDATE)
        .appendListener(event -> Internals.attempt(() -> noteCollectionWrite(event)));
    registry
        .getEventListenerGroup(EventType.POST_COLLECTION_RECREATE)
        .appendListener(event -> Internals.attempt(() -> noteCollectionWrite(event)));
  }

  private static void noteLazyLoad(AbstractCollectionEvent event) {
    if (!StoredCopies.owns(event.getSession())) {
      SessionHistory.of(event.getSession()).noteLazyLoad(event.getCollection());
    }
  }

  private static void noteCollectionWrite(AbstractCollectionEvent event) {
    for (SessionHistory history : SessionHistory.managing(event.getAffectedOwnerOrNull())) {
      history.noteCollectionWrite(event.getAffectedOwnerOrNull(), event.getCollection());
    }
  }

  private record Inspector(@Nullable StatementInspector configured) implements StatementInspector {
    @Override
    public String inspect(String sql) {
      Internals.attempt(() -> SessionHistory.noteStatement(sql));
      return configured == null ? sql : configured.inspect(sql);
    }
  }

  /** Finds the session by the entity, since these events' getter differs in Hibernate 6 and 7. */
  private static final class WriteListener
      implements PreInsertEventListener,
          PostInsertEventListener,
          PreUpdateEventListener,
          PostUpdateEventListener {
    @Override
    public boolean onPreInsert(PreInsertEvent event) {
      notifyHistories(event.getEntity(), history -> history.setInserting(true));
      return false;
    }

    @Override
    public void onPostInsert(PostInsertEvent event) {
      notifyHistories(event.getEntity(), history -> history.setInserting(false));
    }

    @Override
    public boolean onPreUpdate(PreUpdateEvent event) {
      notifyHistories(event.getEntity(), SessionHistory::beginUpdate);
      return false;
    }

    @Override
    public void onPostUpdate(PostUpdateEvent event) {
      notifyHistories(
          event.getEntity(),
          history -> history.noteUpdate(event.getEntity(), event.getOldState(), event.getState()));
    }

    private static void notifyHistories(Object entity, Consumer<SessionHistory> note) {
      Internals.attempt(() -> SessionHistory.managing(entity).forEach(note));
    }

    @Override
    public boolean requiresPostCommitHandling(EntityPersister persister) {
      return false;
    }
  }
}
