package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.JpaSession;
import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.integrator.spi.Integrator;
import org.hibernate.service.spi.SessionFactoryServiceRegistry;

/** Hibernate finds this class by itself. It is public only for that, and is not part of the API. */
public final class HibernateIntegrator implements Integrator {
  @Override
  public void integrate(Metadata model, BootstrapContext boot, SessionFactoryImplementor factory) {
    JpaSession.watch(factory);
  }

  @Override
  public void disintegrate(
      SessionFactoryImplementor factory, SessionFactoryServiceRegistry services) {}
}
