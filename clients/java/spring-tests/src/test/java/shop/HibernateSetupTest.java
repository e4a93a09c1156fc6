package shop;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.EntityManagerFactory;
import java.util.ArrayList;
import java.util.List;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.junit.jupiter.api.Test;

/** The starter installs its hooks in Hibernate at start-up, before any session needs them. */
class HibernateSetupTest {
  @Test
  void anApplicationWithoutLockedMethodsGetsTheHooks() {
    try (App app = App.start(SmallJpaApp.class)) {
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
