package shop;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.spring.Locked;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.junit.jupiter.api.Test;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.transaction.annotation.Transactional;
import shop.JoinedTransactionTest.Orders;
import shop.SmallJpaApp.Shelf;

/** The starter installs its hooks in Hibernate only for a fenced method or open-in-view. */
class HibernateSetupTest {
  static class Job {
    @Locked("job")
    @Transactional
    public void run() {}
  }

  @Test
  void withoutAFenceOrOpenInViewNothingIsInstalled() {
    try (App app = SmallJpaApp.start(Job.class)) {
      app.bean(Job.class).run();

      assertThat(hooksOf(app)).contains(SmallJpaApp.INSPECTOR).noneMatch(this::isOfStarter);
    }
  }

  @Test
  void withoutTheHooksACallersEntitiesOnlyWarn() {
    try (App app = SmallJpaApp.start(Orders.class, "leasehold.verify=fail")) {
      Orders orders = app.bean(Orders.class);
      EntityManager entities =
          SharedEntityManagerCreator.createSharedEntityManager(
              app.bean(EntityManagerFactory.class));

      orders.withoutSnapshot(() -> {
        entities.persist(new Shelf());
        orders.locked(() -> {});
      });

      assertThat(app.warnings()).singleElement().asString().contains("outermost transactional");
      assertThat(hooksOf(app)).noneMatch(this::isOfStarter);
    }
  }

  @Test
  void openInViewInstallsTheHooksAtStartUp() {
    List<Class<?>> beans =
        List.of(SmallJpaApp.class, Job.class, OpenEntityManagerInViewInterceptor.class);

    try (App app = App.start(beans)) {
      assertThat(hooksOf(app)).anyMatch(this::isOfStarter);
    }
  }

  @Test
  void aLazyFencedBeanInstallsTheHooksAtStartUp() {
    try (App app = SmallJpaApp.start(Scopes.class, "spring.main.lazy-initialization=true")) {
      List<Object> atStartUp = hooksOf(app);

      app.bean(Scopes.class).fenced(() -> {});

      assertThat(atStartUp).anyMatch(this::isOfStarter).isEqualTo(hooksOf(app));
    }
  }

  private boolean isOfStarter(Object hook) {
    return hook.getClass().getName().startsWith("dev.leasehold");
  }

  private static List<Object> hooksOf(App app) {
    var factory = app.bean(EntityManagerFactory.class).unwrap(SessionFactoryImplementor.class);
    var registry = factory.getServiceRegistry().requireService(EventListenerRegistry.class);

    List<Object> hooks = new ArrayList<>();
    hooks.add(factory.getSessionFactoryOptions().getStatementInspector());
    for (EventType<?> type :
        List.of(EventType.POST_LOAD, EventType.POST_UPDATE, EventType.INIT_COLLECTION)) {
      registry
          .getEventListenerGroup(type)
          .fireEventOnEachListener(hooks, (listener, all) -> all.add(listener));
    }
    return hooks;
  }
}
