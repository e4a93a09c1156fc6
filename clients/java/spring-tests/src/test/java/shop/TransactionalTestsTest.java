package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.LockLostException;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.concurrent.FutureTask;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.SmartContextLoader;
import org.springframework.test.context.TestExecutionListeners;
import org.springframework.test.context.junit.jupiter.SpringExtension;
import org.springframework.test.context.transaction.TestTransaction;
import org.springframework.test.context.transaction.TransactionalTestExecutionListener;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;
import shop.SmallJpaApp.Shelf;

/**
 * A fenced method can join the transaction of a test, but none of the application. A transaction
 * belongs to its thread, so all steps must run on the same one.
 */
@ExtendWith(SpringExtension.class)
@Transactional
@ContextConfiguration(loader = TransactionalTestsTest.Loader.class)
@TestExecutionListeners(TransactionalTestExecutionListener.class)
@Timeout(value = 240, threadMode = Timeout.ThreadMode.SAME_THREAD)
class TransactionalTestsTest {
  private static App app;

  private final Scopes scopes = app.bean(Scopes.class);

  static class Loader implements SmartContextLoader {
    @Override
    public void processContextConfiguration(ContextConfigurationAttributes attributes) {}

    @Override
    public ApplicationContext loadContext(MergedContextConfiguration configuration) {
      return app.context();
    }
  }

  static class Facade {
    @Transactional(propagation = Propagation.SUPPORTS)
    public void run(Runnable work) {
      work.run();
    }
  }

  @BeforeAll
  static void start() {
    app =
        App.start(List.of(SmallJpaApp.class, Scopes.class, Facade.class), "leasehold.verify=fail");
  }

  @AfterAll
  static void stop() {
    app.close();
  }

  @Test
  void fencedMethodsRunAndAreRolledBack() {
    EntityManager entities =
        SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));
    Shelf shelf = new Shelf();
    entities.persist(shelf);
    Runnable restock = () -> entities.find(Shelf.class, 0L).stock++;

    scopes.fenced(restock);
    scopes.fencedSet(() -> scopes.fenced(restock));
    app.bean(Facade.class).run(() -> scopes.fenced(restock));
    scopes.unfenced(() -> scopes.fenced(restock));
    entities.flush();
    TestTransaction.end();

    assertThat(shelf.stock).isEqualTo(4);
    assertThat(entities.find(Shelf.class, 0L)).isNull();
    assertThat(app.warnings()).singleElement().asString().contains("rejects no stale holder");
  }

  @Test
  @Transactional(readOnly = true)
  void aRestartedReadOnlyTransactionTakesTheLock() {
    TestTransaction.end();
    TestTransaction.start();

    assertThat(scopes.fencedResult(() -> App.isHeld("a"))).isEqualTo(true);
  }

  @Test
  @Transactional(isolation = Isolation.REPEATABLE_READ)
  void anUnfencedMethodJoinsAtRepeatableRead() {
    EntityManager entities =
        SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));
    Shelf shelf = new Shelf();
    entities.persist(shelf);
    entities.flush();
    entities.clear();

    scopes.unfencedWith(shelf);

    assertThat(App.isHeld("a")).isTrue();
  }

  @Test
  void aTransactionalCallerIsStillRejected() {
    assertThatThrownBy(() -> scopes.inTransaction(() -> scopes.fenced(() -> {})))
        .hasMessageContaining("has joined that of its caller shop.Scopes.inTransaction");
  }

  @Test
  void joiningAnotherTransactionIsStillRejected() {
    var template = new TransactionTemplate(app.bean(PlatformTransactionManager.class));
    template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
    Runnable join = () -> template.executeWithoutResult(status -> scopes.fenced(() -> {}));
    FutureTask<?> onOtherThread = new FutureTask<>(join, null);

    new Thread(onOtherThread).start();

    assertThatThrownBy(onOtherThread::get).hasMessageContaining("move the lock outward");
    assertThatThrownBy(join::run).hasMessageContaining("move the lock outward");
  }

  @Test
  void aNewTransactionIsStillFenced() {
    JdbcTemplate database = new JdbcTemplate(app.bean(DataSource.class));
    scopes.fenced(() -> {});

    scopes.fencedInNewTransaction(
        () -> database.update("update leasehold_fence set token = ?", Long.MAX_VALUE));

    assertThatThrownBy(() -> scopes.fencedInNewTransaction(() -> {}))
        .isInstanceOf(LockLostException.class);
  }
}
