package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static shop.SmallJpaApp.withOpenInView;

import ch.qos.logback.classic.Logger;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.slf4j.LoggerFactory;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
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
        app,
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
  void theLoggerInTheWarningSilencesOnlyItsMethod() {
    String logger = "dev.leasehold.spring.Locked.unfenced.shop.JoinedTransactionTest.Orders.locked";
    callBothMethods(app);
    assertThat(app.warnings()).first().asString().endsWith("logging.level." + logger + "=error");

    assertThat(warningsWithSilenced(logger))
        .singleElement()
        .asString()
        .contains("Orders.inNewTransaction:");
  }

  @Test
  void theLoggerOfTheAnnotationSilencesAllMethods() {
    assertThat(warningsWithSilenced("dev.leasehold.spring.Locked")).isEmpty();
  }

  private static List<String> warningsWithSilenced(String logger) {
    List<Class<?>> beans = List.of(SmallJpaApp.class, Orders.class);

    try (App silenced = App.start(beans, "logging.level." + logger + "=error")) {
      callBothMethods(silenced);
      return silenced.warnings();
    } finally {
      ((Logger) LoggerFactory.getLogger(logger)).setLevel(null);
    }
  }

  private static void callBothMethods(App app) {
    Orders orders = app.bean(Orders.class);
    EntityManager entities =
        SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));
    Shelf shelf = new Shelf();
    shelf.id = 1;

    withOpenInView(
        app,
        () -> {
          orders.withoutSnapshot(() -> entities.persist(shelf));
          orders.locked(() -> {});
          orders.inNewTransaction();
        });
  }

  @Test
  void neitherRemedyWarns() {
    shelf();
    scopes.unfenced(this::shelf);
    withOpenInView(
        app,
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

    withOpenInView(app, () -> scopes.unfenced(reenter));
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
}
