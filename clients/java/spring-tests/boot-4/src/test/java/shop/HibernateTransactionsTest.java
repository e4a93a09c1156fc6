package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import jakarta.persistence.EntityManagerFactory;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.hibernate.HibernateTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import shop.SmallJpaApp.Shelf;

/** A lock by hand also joins the transactions of Hibernate's own transaction manager. */
@Tag("servers")
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class HibernateTransactionsTest {
  private final App app = SmallJpaApp.start(Scopes.class, "database=MARIADB");
  private final ManualLock lock = new ManualLock(app);
  private final JdbcTemplate sql = new JdbcTemplate(app.bean(DataSource.class));
  private final SessionFactory factory =
      app.bean(EntityManagerFactory.class).unwrap(SessionFactory.class);

  @BeforeEach
  void reset() {
    sql.execute("replace into shelf (id, stock) values (0, 100), (1, 100)");
  }

  @AfterAll
  void stop() {
    app.close();
  }

  private void inTransaction(Consumer<Session> work) {
    new TransactionTemplate(new HibernateTransactionManager(factory))
        .executeWithoutResult(_ -> {
          var holder = (EntityManagerHolder) TransactionSynchronizationManager.getResource(factory);
          work.accept(holder.getEntityManager().unwrap(Session.class));
        });
  }

  private long stock() {
    return sql.queryForObject("select sum(stock) from shelf", Long.class);
  }

  @Test
  void aBulkUpdateKeepsItsLockUntilTheCommit() {
    inTransaction(session -> {
      lock.around(() -> session.createMutationQuery("update shelf set stock = 1").executeUpdate());

      assertThat(App.isHeld("a")).isTrue();
    });

    assertThat(App.isHeld("a")).isFalse();
    assertThat(stock()).isEqualTo(2);
  }

  @Test
  void aReadOfTheOldSnapshotIsRejected() {
    Consumer<Session> work =
        session -> {
          session.find(Shelf.class, 0L);
          lock.around(() -> session.find(Shelf.class, 1L).stock--);
        };

    assertThatThrownBy(() -> inTransaction(work)).hasMessageContaining("REPEATABLE READ");
    assertThat(stock()).isEqualTo(200);
  }

  @Test
  void aTransactionThatBeginsWithItsLockRuns() {
    inTransaction(session -> lock.around(() -> session.find(Shelf.class, 1L).stock--));

    assertThat(stock()).isEqualTo(199);
  }
}
