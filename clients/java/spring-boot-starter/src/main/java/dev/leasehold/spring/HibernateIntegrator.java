package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.JpaSession;
import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.integrator.spi.Integrator;
import org.hibernate.service.spi.SessionFactoryServiceRegistry;

/**
 * Lets the starter watch a session factory from its creation on.
 *
 * @deprecated the starter watches each factory by itself once it finds a fenced method
 */
@Deprecated(since = "0.7.0")
public final class HibernateIntegrator implements Integrator {
  @Override
  public void integrate(Metadata model, BootstrapContext boot, SessionFactoryImplementor factory) {
    JpaSession.watch(factory);
  }

  @Override
  public void disintegrate(
      SessionFactoryImplementor factory, SessionFactoryServiceRegistry services) {}
}
