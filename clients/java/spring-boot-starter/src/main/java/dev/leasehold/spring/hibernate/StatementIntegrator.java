package dev.leasehold.spring.hibernate;

import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.integrator.spi.Integrator;
import org.hibernate.service.spi.SessionFactoryServiceRegistry;

/**
 * Installs the statement inspector while Hibernate builds a factory. {@code openSession()}, which
 * {@code HibernateTransactionManager} calls, keeps the inspector from that time. This class is
 * public only for the service loader, and is not part of the API.
 */
public final class StatementIntegrator implements Integrator {
  /** Is called by the service loader. */
  public StatementIntegrator() {}

  @Override
  public void integrate(
      Metadata metadata, BootstrapContext context, SessionFactoryImplementor factory) {
    // An application may use Hibernate without Spring's support for it.
    if (JpaSession.HAS_HIBERNATE) {
      Internals.attempt(() -> HibernateListeners.watchStatements(factory));
    }
  }

  @Override
  public void disintegrate(
      SessionFactoryImplementor factory, SessionFactoryServiceRegistry registry) {}
}
