package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static shop.SmallJpaApp.withOpenInView;

import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.LockModeType;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.StatelessSession;
import org.hibernate.jdbc.Work;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import shop.SmallJpaApp.Poster;
import shop.SmallJpaApp.Shelf;

/** At REPEATABLE READ, a lock by hand rejects only the use of what is older than the lock. */
@Tag("servers")
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class SnapshotEntitiesTest {
  private final App app = SmallJpaApp.start(Scopes.class, "database=MARIADB");
  private final Scopes scopes = app.bean(Scopes.class);
  private final ManualLock lock = new ManualLock(app);
  private final JdbcTemplate sql = new JdbcTemplate(app.bean(DataSource.class));
  private final EntityManager entities = entitiesOf(app);

  private static EntityManager entitiesOf(App app) {
    return SharedEntityManagerCreator.createSharedEntityManager(
        app.bean(EntityManagerFactory.class));
  }

  @BeforeEach
  void reset() {
    sql.execute("replace into shelf (id, stock) values (0, 100), (1, 100)");
    sql.execute("replace into poster (id, version, views) values (0, 0, 0)");
  }

  @AfterAll
  void stop() {
    app.close();
  }

  private Shelf shelf(long id) {
    return entities.find(Shelf.class, id);
  }

  private long stock() {
    return sql.queryForObject("select sum(stock) from shelf", Long.class);
  }

  private void afterLoad(Consumer<Shelf> work) {
    scopes.inTransaction(() -> {
      Shelf shelf = shelf(0);
      lock.around(() -> work.accept(shelf));
    });
  }

  @Test
  void aWriteThatBuildsOnAnOldEntityIsRejected() {
    List<Consumer<Shelf>> writes =
        List.of(
            shelf -> shelf.stock--,
            shelf -> {
              shelf.stock--;
              entities.flush();
            },
            _ -> sql.update("update shelf set stock = ?", shelf(0).stock - 1));

    for (Consumer<Shelf> write : writes) {
      assertThatIllegalStateException()
          .isThrownBy(() -> afterLoad(write))
          .withMessageContaining("REPEATABLE READ");
    }
    assertThat(stock()).isEqualTo(200);
  }

  @Test
  void otherWorkBesideAnOldEntityRuns() {
    afterLoad(_ -> shelf(0));
    afterLoad(_ -> sql.update("update shelf set stock = stock - 1 where id = 1"));
    afterLoad(_ -> entities.find(Shelf.class, 1L, LockModeType.PESSIMISTIC_WRITE).stock--);
    afterLoad(_ -> entities.persist(new SmallJpaApp.Room()));

    assertThat(stock()).isEqualTo(198);
  }

  @Test
  void aSecondEntityManagerCanReadOnItsOwnConnection() {
    afterLoad(_ -> {
      try (EntityManager other = app.bean(EntityManagerFactory.class).createEntityManager()) {
        assertThat(other.find(Shelf.class, 1L).stock).isEqualTo(100);
      }
      entities.find(Shelf.class, 1L, LockModeType.PESSIMISTIC_WRITE).stock--;
    });

    assertThat(stock()).isEqualTo(199);
  }

  @Test
  void aSecondSessionCannotReadTheOldSnapshot() {
    Consumer<Shelf> read =
        _ -> {
          Session own = entities.unwrap(Session.class);
          try (Session other = own.sessionWithOptions().connection().openSession()) {
            other.find(Shelf.class, 1L);
          }
        };

    assertThatThrownBy(() -> afterLoad(read)).hasMessageContaining("REPEATABLE READ");
  }

  @Test
  void aSessionInsideDoWorkCannotReadTheOldSnapshot() {
    SessionFactory factory = app.bean(EntityManagerFactory.class).unwrap(SessionFactory.class);
    List<Work> reads =
        List.of(
            connection -> {
              try (Session other = factory.withOptions().connection(connection).openSession()) {
                other.createQuery("select max(stock) from shelf", Long.class).getSingleResult();
              }
            },
            connection -> {
              try (StatelessSession other = factory.openStatelessSession(connection)) {
                other.get(Shelf.class, 1L);
              }
            });

    for (Work read : reads) {
      assertThatThrownBy(() -> afterLoad(_ -> entities.unwrap(Session.class).doWork(read)))
          .hasMessageContaining("REPEATABLE READ");
    }
  }

  @Test
  void anOldEntityWithAVersionCanBeChanged() {
    Runnable view = () -> entities.find(Poster.class, 0L).views++;

    assertThat(lock.isKeptAfter(() -> entities.find(Poster.class, 0L), view)).isTrue();
    assertThat(sql.queryForObject("select views from poster", Long.class)).isEqualTo(1);
  }

  @Test
  void anUnusedTransactionRefreshesTheRequestsEntities() {
    Leasehold locks = app.bean(Leasehold.class);
    LeaseLock second = locks.getLock("b");
    Runnable sale = () -> shelf(0).stock -= shelf(1).stock / 100;
    Runnable sellElsewhere =
        () ->
            CompletableFuture.runAsync(
                    () -> sql.execute("update shelf set stock = stock - 1 where id = 0"))
                .join();
    Runnable underBoth =
        () -> {
          sellElsewhere.run();
          second.lock();
          sale.run();
          second.unlock();
        };

    for (Runnable locked :
        List.<Runnable>of(
            () -> lock.around(sale), () -> scopes.unfenced(sale), () -> lock.around(underBoth))) {
      withOpenInView(
          app,
          () -> {
            shelf(0);
            sellElsewhere.run();
            scopes.inTransaction(locked);
          });
    }

    assertThat(stock()).isEqualTo(193);
  }

  @Test
  void aSecondLockAfterAReadIsRejected() {
    LeaseLock second = app.bean(Leasehold.class).getLock("b");
    Runnable work =
        () -> {
          shelf(0);
          second.lock();
          try {
            shelf(1);
          } finally {
            second.unlock();
          }
        };

    assertThatThrownBy(() -> lock.isKeptAfter(work)).hasMessageContaining("REPEATABLE READ");
  }

  @Test
  void anAbortedTransactionOfPostgresqlCanLock() {
    try (App other = SmallJpaApp.start(Scopes.class, "database=POSTGRESQL")) {
      JdbcTemplate database = new JdbcTemplate(other.bean(DataSource.class));
      String insert = "insert into shelf (id, stock) values (0, 100)";
      database.execute(insert);
      Runnable handler =
          () -> {
            throw new ArithmeticException();
          };
      Runnable caller =
          () -> {
            entitiesOf(other).find(Shelf.class, 0L);
            catchThrowable(() -> database.execute(insert));
            new ManualLock(other).around(handler);
          };

      assertThatThrownBy(() -> other.bean(Scopes.class).inTransaction(caller))
          .isInstanceOf(ArithmeticException.class);
    }
  }
}
