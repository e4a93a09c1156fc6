package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.fail;

import dev.leasehold.LeaseLock;
import dev.leasehold.Leasehold;
import dev.leasehold.spring.Locked;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

/** What a {@code @Locked} method reports if its caller's transaction began before its lock. */
class JoinedTransactionTest {
  static class Orders {
    @Transactional(isolation = Isolation.REPEATABLE_READ)
    public void withSnapshot(Runnable work) {
      work.run();
    }

    @Transactional(isolation = Isolation.READ_COMMITTED)
    public void withoutSnapshot(Runnable work) {
      work.run();
    }

    @Transactional(readOnly = true)
    public void preview(Runnable work) {
      work.run();
    }

    @Locked("a")
    public void locked(Runnable work) {
      work.run();
    }

    @Locked("a")
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    public void inNewTransaction() {}
  }

  private static App start(Database database, String verify) throws Exception {
    return App.start(
        List.of(Pool.class, Scopes.class, Orders.class),
        "database=" + database.create(),
        "leasehold.verify=" + verify);
  }

  private static Runnable query(App app) {
    return () -> app.bean(JdbcTemplate.class).queryForList("select 1");
  }

  @Test
  void thePropertyTurnsTheRejectionIntoOneWarning() throws Exception {
    try (App app = start(Database.H2, "warn")) {
      Orders orders = app.bean(Orders.class);

      for (int i = 0; i < 2; i++) {
        orders.withSnapshot(() -> app.bean(Scopes.class).unfenced(query(app)));
        orders.withSnapshot(() -> orders.locked(query(app)));
      }

      assertThat(app.warnings())
          .hasSize(2)
          .allMatch(
              warning -> warning.contains("put @Locked on the outermost transactional method"));
    }
  }

  @Tag("servers")
  @Test
  void aReadOfMariadbWithAutoCommitIsAccepted() throws Exception {
    JdbcTemplate archive = new JdbcTemplate(new DriverManagerDataSource(Database.MARIADB.create()));

    try (App app = start(Database.H2, "")) {
      Scopes scopes = app.bean(Scopes.class);

      scopes.inTransaction(() -> {
        archive.execute("select 1");
        scopes.unfenced(query(app));
      });

      assertThat(app.warnings()).isEmpty();
    }
  }

  @Test
  void onlyASnapshotFromBeforeTheLockIsRejected() throws Exception {
    try (App app = start(Database.H2, "")) {
      Orders orders = app.bean(Orders.class);
      Runnable sell = () -> app.bean(Scopes.class).unfenced(query(app));
      LeaseLock lock = app.bean(Leasehold.class).getLock("a");

      app.bean(Scopes.class).inTransaction(sell);
      orders.withSnapshot(orders::inNewTransaction);
      orders.locked(() -> orders.withSnapshot(sell));
      lock.lock();
      orders.withSnapshot(sell);
      lock.unlock();

      assertThatIllegalStateException()
          .isThrownBy(() -> orders.withSnapshot(sell))
          .withMessageContaining("REPEATABLE READ");
      assertThat(App.isHeld("a")).isFalse();
    }
  }

  @Test
  void aFencesRejectionNamesTheCallerAndTheRemedy() throws Exception {
    try (App app = start(Database.H2, "")) {
      Scopes scopes = app.bean(Scopes.class);
      Runnable body = () -> fail("the body ran");

      assertThatIllegalStateException()
          .isThrownBy(() -> scopes.inTransaction(() -> scopes.fenced(body)))
          .withMessageContainingAll("Scopes.inTransaction", "move the lock outward", "pool");
      assertThatIllegalStateException()
          .isThrownBy(() -> scopes.fenced(() -> scopes.fencedSet(body)))
          .withMessageContaining("names = ")
          .withMessageNotContaining("outermost");
      assertThatIllegalStateException()
          .isThrownBy(() -> app.bean(Orders.class).preview(() -> scopes.fenced(body)))
          .withMessageContainingAll("read-only one of its caller", "Orders.preview");
      assertThatIllegalStateException()
          .isThrownBy(() -> scopes.fencedReadOnly(body))
          .withMessageContaining("this one is read-only");
    }
  }
}
