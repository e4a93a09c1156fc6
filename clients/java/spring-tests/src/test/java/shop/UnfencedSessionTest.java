package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static shop.SmallJpaApp.withOpenInView;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import shop.SmallJpaApp.Shelf;

/** A method without a fence sees the current data of the entities from before its lock. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class UnfencedSessionTest {
  private final App app = SmallJpaApp.start(Scopes.class);
  private final Scopes scopes = app.bean(Scopes.class);
  private final JdbcTemplate sql = new JdbcTemplate(app.bean(DataSource.class));
  private final EntityManager entities =
      SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));

  @BeforeEach
  void reset() {
    sql.execute("merge into shelf (id, stock) values (0, 100)");
  }

  @AfterAll
  void stop() {
    app.close();
  }

  @Test
  void openInViewLosesNoUpdate() {
    List<String> earlier = List.copyOf(app.warnings());

    withOpenInView(
        app,
        () -> {
          shelf();
          sellBehindTheSession();
          scopes.unfenced(this::sell);
        });

    assertThat(shelf().stock).isEqualTo(98);
    assertThat(app.warnings()).isEqualTo(earlier);
  }

  @Test
  void aMethodWithoutATransactionLosesNoUpdate() {
    withOpenInView(
        app,
        () -> {
          shelf();
          sellBehindTheSession();
          scopes.lockedWithoutTransaction(() -> scopes.inTransaction(this::sell));
        });

    assertThat(shelf().stock).isEqualTo(98);
  }

  /**
   * The first refresh checks for each table. Unlike H2, MariaDB has no savepoint in auto-commit.
   */
  @Test
  @Tag("servers")
  void theFirstRefreshNeedsNoTransaction() {
    try (App fresh = SmallJpaApp.start(Scopes.class, "database=MARIADB")) {
      JdbcTemplate database = new JdbcTemplate(fresh.bean(DataSource.class));
      EntityManagerFactory factory = fresh.bean(EntityManagerFactory.class);
      EntityManager session = SharedEntityManagerCreator.createSharedEntityManager(factory);
      database.execute("insert into shelf (id, stock) values (0, 100)");

      withOpenInView(
          fresh,
          () -> {
            Shelf shelf = session.find(Shelf.class, 0L);
            database.execute("update shelf set stock = 99");

            fresh.bean(Scopes.class).lockedWithoutTransaction(() -> {});

            assertThat(shelf.stock).isEqualTo(99);
          });
    }
  }

  @Test
  @Tag("servers")
  void theRefreshLeavesNoSnapshotOnMariadb() {
    try (App fresh = SmallJpaApp.start(Scopes.class, "database=MARIADB")) {
      JdbcTemplate database = new JdbcTemplate(fresh.bean(DataSource.class));
      EntityManagerFactory factory = fresh.bean(EntityManagerFactory.class);
      EntityManager session = SharedEntityManagerCreator.createSharedEntityManager(factory);
      Runnable insertElsewhere =
          () -> database.execute("insert into shelf (id, stock) values (1, 1)");
      Runnable method =
          () -> {
            CompletableFuture.runAsync(insertElsewhere).join();
            assertThat(session.find(Shelf.class, 1L)).isNotNull();
          };
      database.execute("insert into shelf (id, stock) values (0, 100)");

      withOpenInView(
          fresh,
          () -> {
            session.find(Shelf.class, 0L);
            fresh.bean(Scopes.class).unfenced(method);
          });
    }
  }

  @Test
  void aJoinedTransactionLosesNoUpdate() {
    scopes.inTransaction(() -> {
      shelf();
      sellBehindTheSession();
      scopes.unfenced(this::sell);
    });

    assertThat(shelf().stock).isEqualTo(98);
  }

  @Test
  void aChangeOnBothSidesFails() {
    withOpenInView(
        app,
        () -> {
          sell();
          sellBehindTheSession();

          assertThatThrownBy(() -> scopes.unfenced(this::sell))
              .isInstanceOf(OptimisticLockingFailureException.class);
        });

    assertThat(shelf().stock).isEqualTo(99);
  }

  @Test
  void aChangeOfOnlyTheCallerIsSaved() {
    scopes.inTransaction(() -> {
      sell();
      scopes.unfenced(this::sell);
    });

    assertThat(shelf().stock).isEqualTo(98);
  }

  private void sell() {
    shelf().stock--;
  }

  private void sellBehindTheSession() {
    sql.execute("update shelf set stock = stock - 1");
  }

  private Shelf shelf() {
    return entities.find(Shelf.class, 0L);
  }
}
