package shop;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.web.context.request.ServletWebRequest;
import shop.JoinedTransactionTest.Orders;
import shop.SmallJpaApp.Shelf;

/** A method without a fence is warned of entities from before its lock, and never rejected. */
class UnfencedSessionTest {
  private final App app =
      App.start(List.of(SmallJpaApp.class, Scopes.class, Orders.class), "leasehold.verify=fail");
  private final Scopes scopes = app.bean(Scopes.class);
  private final Orders orders = app.bean(Orders.class);
  private final EntityManagerFactory factory = app.bean(EntityManagerFactory.class);
  private final EntityManager entities =
      SharedEntityManagerCreator.createSharedEntityManager(factory);

  @BeforeEach
  void addShelf() {
    scopes.inTransaction(() -> entities.persist(new Shelf()));
  }

  @AfterEach
  void stop() {
    app.close();
  }

  @Test
  void loadedEntitiesWarnOncePerMethod() {
    withOpenInView(
        () -> {
          shelf();
          scopes.unfenced(() -> shelf().stock++);
          scopes.unfenced(() -> shelf().stock++);
          orders.inNewTransaction();
        });
    scopes.inTransaction(
        () -> {
          shelf();
          orders.locked(() -> shelf().stock++);
        });

    assertThat(shelf().stock).isEqualTo(3);
    assertThat(app.warnings())
        .allSatisfy(text -> assertThat(text).contains("fence = true", "open-in-view=false"))
        .satisfiesExactly(
            text -> assertThat(text).contains("Scopes.unfenced:"),
            text -> assertThat(text).contains("Orders.inNewTransaction:"),
            text -> assertThat(text).contains("Orders.locked:"));
  }

  @Test
  void neitherRemedyWarns() {
    shelf();
    scopes.unfenced(this::shelf);
    withOpenInView(
        () -> {
          shelf();
          scopes.fenced(this::shelf);
        });

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aSessionThatIsFilledUnderTheLockDoesNotWarn() {
    Runnable reenter =
        () -> {
          shelf();
          orders.locked(this::shelf);
        };

    withOpenInView(() -> scopes.unfenced(reenter));
    scopes.inTransaction(
        () -> {
          shelf();
          orders.inNewTransaction();
        });

    assertThat(app.warnings()).isEmpty();
  }

  private Shelf shelf() {
    return entities.find(Shelf.class, 0L);
  }

  private void withOpenInView(Runnable controller) {
    var request = new ServletWebRequest(new MockHttpServletRequest());
    var interceptor = new OpenEntityManagerInViewInterceptor();
    interceptor.setEntityManagerFactory(factory);

    interceptor.preHandle(request);
    try {
      controller.run();
    } finally {
      interceptor.afterCompletion(request, null);
    }
  }
}
