package dev.leasehold.spring.hibernate;

import java.util.ArrayList;
import java.util.List;
import org.hibernate.CacheMode;
import org.hibernate.FlushMode;
import org.hibernate.Hibernate;
import org.hibernate.Session;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.BatchFetchQueue;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;

/**
 * Reads copies of entities into a second session on the fenced transaction's connection, with one
 * statement per entity type or collection role, in chunks. The application never sees the copies.
 */
final class StoredCopies implements AutoCloseable {
  private static final int CHUNK_SIZE = 500;

  /** The second session, while this thread loads into it. */
  private static final ScopedValue<Object> READING = ScopedValue.newInstance();

  final SessionImplementor session;

  StoredCopies(Session original) {
    Session second = original.sessionWithOptions().connection().openSession();
    second.setHibernateFlushMode(FlushMode.MANUAL);
    second.setCacheMode(CacheMode.IGNORE);
    session = (SessionImplementor) second;

    // A filter that is enabled automatically would make rows look deleted.
    for (String filter : List.copyOf(session.getLoadQueryInfluencers().getEnabledFilterNames())) {
      if (!filter.equals(SessionHistory.TENANT_FILTER)) {
        second.disableFilter(filter);
      }
    }
  }

  static boolean isReading() {
    return READING.isBound();
  }

  static boolean owns(Object session) {
    return isReading() && session.equals(READING.get());
  }

  /** Returns a copy for each ID, in order, or null if there is no such row. */
  List<?> read(EntityPersister type, List<Object> ids) {
    List<Object> copies = new ArrayList<>();

    inChunks(
        ids.size(),
        () ->
            session
                .byMultipleIds(type.getEntityName())
                .with(CacheMode.IGNORE)
                .withBatchSize(session.getFetchBatchSize())
                .multiLoad(ids)
                .forEach(copy -> copies.add(Hibernate.unproxy(copy))));
    return copies;
  }

  /** Loads these collections of copies. */
  void initialize(List<PersistentCollection<?>> collections) {
    PersistenceContext context = session.getPersistenceContextInternal();

    // Hibernate would fill its batches with collections that the application has never loaded.
    BatchFetchQueue queue = context.getBatchFetchQueue();
    queue.clear();
    for (PersistentCollection<?> collection : collections) {
      if (!collection.wasInitialized()) {
        queue.addBatchLoadableCollection(collection, context.getCollectionEntry(collection));
      }
    }

    inChunks(collections.size(), () -> collections.forEach(Hibernate::initialize));
  }

  private void inChunks(int count, Runnable load) {
    session.setFetchBatchSize(Math.min(count, CHUNK_SIZE));
    ScopedValue.where(READING, session).run(load);
  }

  @Override
  public void close() {
    session.clear();
    session.close();
  }
}
