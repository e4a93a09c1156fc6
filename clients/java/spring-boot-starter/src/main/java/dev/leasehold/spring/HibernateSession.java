package dev.leasehold.spring;

import jakarta.persistence.CacheRetrieveMode;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceException;
import jakarta.transaction.Synchronization;
import java.util.List;
import org.hibernate.CacheMode;
import org.hibernate.SessionEventListener;
import org.hibernate.boot.spi.SessionFactoryOptions;
import org.hibernate.engine.spi.SessionImplementor;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaSystemException;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The {@code JpaSession} for Hibernate 6 or 7. It keeps a fenced transaction from using data that
 * the session or its caches have read before the fence. This class needs Hibernate and spring-orm.
 */
final class HibernateSession implements JpaSession {
  /** Hibernate reads both names, and prefers the older one. */
  private static final List<String> RETRIEVE_MODE_PROPERTIES =
      List.of("javax.persistence.cache.retrieveMode", "jakarta.persistence.cache.retrieveMode");

  private final SessionImplementor session;

  private HibernateSession(SessionImplementor session) {
    this.session = session;
  }

  static JpaSession of(@Nullable Object resource) {
    if (!(resource instanceof EntityManagerHolder holder)) {
      return NONE;
    }

    EntityManager entities;
    try {
      entities = holder.getEntityManager();
    } catch (IllegalStateException onlyStateless) {
      return NONE;
    }

    return entities.isOpen() && entities.getDelegate() instanceof SessionImplementor session
        ? new HibernateSession(session)
        : NONE;
  }

  @Override
  public boolean awaitsConnection() {
    return session.isTransactionInProgress() && !hasConnection();
  }

  private boolean hasConnection() {
    return session.getJdbcCoordinator().getLogicalConnection().isPhysicallyConnected();
  }

  /**
   * Commits, since a rollback would drop what the application has written outside of a transaction.
   */
  @Override
  public void endImplicitTransaction() {
    if (!hasConnection() || session.isTransactionInProgress()) {
      return;
    }

    try {
      session.doWork(
          connection -> {
            if (!connection.getAutoCommit()) {
              connection.commit();
            }
          });
    } catch (PersistenceException e) {
      throw new CannotCreateTransactionException("the request's earlier reads did not commit", e);
    }
  }

  @Override
  public void bypassCaches() {
    SessionFactoryOptions options = session.getFactory().getSessionFactoryOptions();
    if (!options.isSecondLevelCacheEnabled() && !options.isQueryCacheEnabled()) {
      return;
    }

    // Restore the mode afterwards: with open-in-view, the session outlives the transaction.
    CacheMode earlier = session.getCacheMode();
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCompletion(int status) {
            setCacheMode(earlier);
          }
        });

    setCacheMode(CacheMode.fromJpaModes(CacheRetrieveMode.BYPASS, earlier.getJpaStoreMode()));
  }

  /** Queries follow the session's mode, but {@code find} follows its properties. */
  private void setCacheMode(CacheMode mode) {
    for (String property : RETRIEVE_MODE_PROPERTIES) {
      session.setProperty(property, mode.getJpaRetrieveMode());
    }
    session.setCacheMode(mode);
  }

  @Override
  public boolean hasUnflushedChanges() {
    return ManagedEntity.listIn(session).stream().anyMatch(ManagedEntity::isModified);
  }

  @Override
  public void reloadEntities() {
    List<EntityReload> reloads =
        ManagedEntity.listIn(session).stream()
            .filter(entity -> !entity.isModified())
            .map(entity -> new EntityReload(session, entity))
            .toList();

    try {
      reloads.forEach(EntityReload::reloadRow);
      reloads.forEach(EntityReload::reloadCollections);
    } catch (PersistenceException e) {
      throw new JpaSystemException(e);
    }
  }

  @Override
  public void beforeStatement(Runnable callback) {
    session.addEventListeners(
        new SessionEventListener() {
          @Override
          public void jdbcPrepareStatementStart() {
            callback.run();
          }
        });
  }

  @Override
  public boolean afterLastFlush(Runnable callback) {
    Synchronization synchronization =
        new Synchronization() {
          @Override
          public void beforeCompletion() {
            callback.run();
          }

          @Override
          public void afterCompletion(int status) {}
        };

    session.getTransaction().registerSynchronization(synchronization);
    return true;
  }
}
