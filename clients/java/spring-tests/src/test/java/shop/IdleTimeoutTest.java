package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.Leasehold;
import dev.leasehold.LockLostException;
import dev.leasehold.LossReason;
import dev.leasehold.testkit.Ports;
import jakarta.persistence.EntityManager;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.locks.LockSupport;
import org.assertj.core.api.AbstractThrowableAssert;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.TransactionException;
import shop.LostUpdateTest.Account;
import shop.LostUpdateTest.WithJpa;

/** The database ends the transaction of a holder that has paused. */
@Tag("servers")
class IdleTimeoutTest {
  private static final Duration POLL_INTERVAL = Duration.ofMillis(20);

  private App app;
  private JdbcTemplate sql;
  private JdbcTemplate otherHost;

  private void start(String url, Class<?>... beans) {
    app = Pool.start(url, "memory:", beans);
    sql = app.bean(JdbcTemplate.class);
    otherHost = new JdbcTemplate(new DriverManagerDataSource(url));

    sql.execute("create table account as select 1 as id, 0 as balance");
  }

  @AfterEach
  void nothingWasCommitted() {
    app.close();

    assertThat(otherHost.queryForObject("select balance from account", Integer.class)).isZero();
  }

  private void deposit() {
    sql.update("update account set balance = balance + 1");
  }

  /** The timeout starts only here, so that a slow machine cannot reach it earlier. */
  private void pauseOnPostgresql() {
    long session = sql.queryForObject("select pg_backend_pid()", Long.class);
    sql.execute("set idle_in_transaction_session_timeout = '10ms'");

    awaitNoRow("select 1 from pg_stat_activity where pid = " + session);
  }

  private void pauseOnMariadb() {
    long session = sql.queryForObject("select connection_id()", Long.class);
    sql.execute("set session idle_transaction_timeout = 1");

    awaitNoRow("select 1 from information_schema.processlist where id = " + session);
  }

  private void awaitNoRow(String query) {
    while (!otherHost.queryForList(query).isEmpty()) {
      LockSupport.parkNanos(POLL_INTERVAL.toNanos());
    }
  }

  private AbstractThrowableAssert<?, ?> assertFencedCallFails(Runnable... steps) {
    Runnable body = () -> List.of(steps).forEach(Runnable::run);
    return assertThatThrownBy(() -> app.bean(Scopes.class).fenced(body));
  }

  @Test
  void aFailedStatementIsALoss() throws Exception {
    start(Database.POSTGRESQL.create(), Scopes.class);

    assertFencedCallFails(this::deposit, this::pauseOnPostgresql, this::deposit)
        .isInstanceOf(LockLostException.class)
        .hasMessageContaining("nothing was committed");
  }

  @Tag("long")
  @ParameterizedTest
  @ValueSource(strings = {"mariadb:", "mysql:"})
  void aFailedStatementOnMariadbIsALoss(String driver) throws Exception {
    start(Database.MARIADB.create().replace("mariadb:", driver), Scopes.class);

    assertFencedCallFails(this::deposit, this::pauseOnMariadb, this::deposit)
        .isInstanceOf(LockLostException.class);
  }

  @Test
  void aFailedRollbackDoesNotHideALoss() throws Exception {
    start(Database.POSTGRESQL.create(), Scopes.class);
    Runnable revoke = () -> app.bean(Leasehold.class).getLock("a").forceUnlock();

    assertFencedCallFails(this::deposit, this::pauseOnPostgresql, revoke)
        .isInstanceOfSatisfying(
            LockLostException.class,
            lost -> assertThat(lost.reason()).isEqualTo(LossReason.REVOKED));
  }

  @Test
  void aFailedCommitKeepsItsOwnException() throws Exception {
    start(Database.POSTGRESQL.create(), Scopes.class);

    assertFencedCallFails(this::deposit, this::pauseOnPostgresql)
        .isInstanceOfAny(DataAccessException.class, TransactionException.class);
  }

  @Test
  void withJpaAFailedFlushIsALossButNotAFailedCommit() throws Exception {
    start(Database.POSTGRESQL.create(), Scopes.class, WithJpa.class);
    EntityManager entities = app.bean(WithJpa.class).entities();
    Runnable change = () -> entities.find(Account.class, 1L).balance++;

    assertFencedCallFails(change, this::pauseOnPostgresql).isInstanceOf(LockLostException.class);
    assertFencedCallFails(this::pauseOnPostgresql, change).isInstanceOf(LockLostException.class);
    assertFencedCallFails(change, entities::flush, this::pauseOnPostgresql)
        .isInstanceOfAny(DataAccessException.class, TransactionException.class);
  }

  @Test
  void anOutageOfAnotherDatabaseKeepsItsOwnException() throws Exception {
    start(Database.POSTGRESQL.create(), Scopes.class);
    String url = "jdbc:postgresql://127.0.0.1:" + Ports.freePort() + "/archive";
    JdbcTemplate archive = new JdbcTemplate(new DriverManagerDataSource(url));

    assertFencedCallFails(this::deposit, () -> archive.execute("select 1"))
        .isInstanceOf(CannotGetJdbcConnectionException.class);
  }
}
