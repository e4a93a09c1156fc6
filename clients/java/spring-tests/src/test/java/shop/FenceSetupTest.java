package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.fail;

import dev.leasehold.Fence;
import dev.leasehold.FenceTable;
import dev.leasehold.LockLostException;
import dev.leasehold.spring.CurrentLock;
import dev.leasehold.spring.Locked;
import java.sql.Connection;
import java.sql.DriverManager;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.assertj.core.api.AbstractThrowableAssert;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.Bean;
import org.springframework.core.io.ClassPathResource;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.annotation.Transactional;
import reactor.core.publisher.Mono;

/** The table of the fences, and the databases and methods that cannot fence. */
class FenceSetupTest {
  private static final List<Class<?>> BEANS = List.of(Pool.class, Scopes.class);

  private static AbstractThrowableAssert<?, ?> assertCallFails(App app) {
    return assertThatThrownBy(() -> app.bean(Scopes.class).fenced(() -> fail("the body ran")));
  }

  @Tag("servers")
  @ParameterizedTest
  @CsvSource({"POSTGRESQL, embedded", "MARIADB, embedded", "H2, never"})
  void aMissingTableNamesTheFileThatCreatesIt(Database database, String mode) throws Exception {
    try (App app =
        App.start(
            BEANS, "database=" + database.create(), "leasehold.fence.initialize-schema=" + mode)) {
      String message =
          assertCallFails(app)
              .hasMessageContaining("initialize-schema=always")
              .hasMessageFindingMatch("missing from the schema \"(public|PUBLIC|shop\\d+)\"")
              .actual()
              .getMessage();

      String file = message.replaceAll(".*(classpath:\\S+).*", "$1");
      new ResourceDatabasePopulator(app.context().getResource(file))
          .execute(app.bean(DataSource.class));

      assertThat(app.bean(Scopes.class).fencedResult(() -> "paid")).isEqualTo("paid");
    }
  }

  @Tag("servers")
  @Test
  void aTableInAnotherSchemaNamesTheSearchedOne() throws Exception {
    String url = Database.POSTGRESQL.create();
    try (Connection connection = DriverManager.getConnection(url)) {
      connection.createStatement().execute("create schema store");
      connection.setSchema("store");
      FenceTable.create(connection);
    }

    try (App app = App.start(BEANS, "database=" + url)) {
      assertCallFails(app).hasMessageContaining("missing from the schema \"public\"");
    }
    try (App app = App.start(BEANS, "database=" + url + "&currentSchema=public,store")) {
      assertThat(app.bean(Scopes.class).fencedResult(() -> "paid")).isEqualTo("paid");
    }
  }

  @Test
  void h2GetsTheTableOnlyIfAMethodIsFenced() throws Exception {
    String database = "database=" + Database.H2.create();

    try (App app = App.start(Pool.class, database)) {
      assertThat(app.bean(JdbcTemplate.class).queryForList("show tables")).isEmpty();
    }
    try (App app = App.start(BEANS, database)) {
      assertThat(app.bean(JdbcTemplate.class).queryForList("show tables")).hasSize(1);
    }
  }

  /** Like Flyway, it rejects a schema that has tables. Spring Boot runs it before a template. */
  static class Migration {
    @Bean
    JdbcTemplate migrated(DataSource pool) {
      JdbcTemplate sql = new JdbcTemplate(pool);
      assertThat(sql.queryForList("show tables")).isEmpty();

      new ResourceDatabasePopulator(new ClassPathResource("dev/leasehold/schema-mysql.sql"))
          .execute(pool);
      return sql;
    }
  }

  @Test
  void aLazyMigrationForMysqlRunsFirstAndWorksOnH2() throws Exception {
    List<Class<?>> beans = List.of(Pool.class, Scopes.class, Migration.class);
    String database = "database=" + Database.H2.create() + ";MODE=MySQL";

    try (App app = App.start(beans, database, "spring.main.lazy-initialization=true")) {
      JdbcTemplate sql = app.context().getBean("migrated", JdbcTemplate.class);
      app.bean(Scopes.class).fenced(() -> {});

      sql.update("update leasehold_fence set token = ?", Long.MAX_VALUE);

      assertCallFails(app).isInstanceOf(LockLostException.class);
    }
  }

  @Test
  void aFenceInTheMiddleOfATransactionWarns() throws Exception {
    try (App app = Pool.start(Database.H2.create(), "memory:", Scopes.class)) {
      Scopes scopes = app.bean(Scopes.class);
      scopes.fenced(() -> scopes.fenced(() -> {}));
      scopes.unfenced(() -> scopes.fencedInNewTransaction(() -> {}));
      assertThat(app.warnings()).isEmpty();

      scopes.unfenced(() -> scopes.fenced(() -> {}));

      assertThat(app.warnings()).singleElement().asString().contains("fence that caller");
    }
  }

  @Tag("servers")
  @ParameterizedTest
  @ValueSource(strings = {"mariadb:", "mysql:"})
  void aDatabaseThatIgnoresChecksRejectsOnlyStaleHolders(String driver) throws Exception {
    String url = Database.MARIADB_WITHOUT_CHECKS.create().replace("mariadb:", driver);

    try (App app = Pool.start(url, "memory:", Scopes.class)) {
      JdbcTemplate sql = app.bean(JdbcTemplate.class);
      sql.update("insert into leasehold_fence values ('a', 0, '')");
      assertThat(app.bean(Scopes.class).fencedResult(() -> "paid")).isEqualTo("paid");

      sql.update("update leasehold_fence set token = ?", Long.MAX_VALUE);

      assertCallFails(app).isInstanceOf(LockLostException.class);
      assertThat(sql.queryForList("select token from leasehold_fence", Long.class))
          .containsExactly(Long.MAX_VALUE);
    }
  }

  @Test
  void anUnknownDatabaseIsRejected() {
    try (App app = App.start(BEANS, "database=jdbc:hsqldb:mem:shop")) {
      assertCallFails(app).hasMessageContaining("the database is HSQL");
    }
  }

  @Tag("servers")
  @ParameterizedTest
  @EnumSource(names = {"POSTGRESQL", "MARIADB"})
  void aTimeoutKeepsItsOwnException(Database database) throws Exception {
    String url = database.create();

    try (App app = Pool.start(url, "memory:", Scopes.class);
        Connection pausedHolder = DriverManager.getConnection(url)) {
      pausedHolder.setAutoCommit(false);
      FenceTable.write(pausedHolder, List.of(new Fence("a", 1, "1")));

      assertThatThrownBy(() -> app.bean(Scopes.class).fencedWithTimeout(() -> fail("the body ran")))
          .isInstanceOfAny(DataAccessException.class, TransactionException.class);
    }
  }

  static class Catalog {
    @Locked(name = "item:#{#sku.toLowerCase(T(java.util.Locale).ROOT)}", fence = true)
    @Transactional
    public String lockOf(String sku) {
      return CurrentLock.hold().name();
    }
  }

  @Test
  void theGuidesNameIsTheSameForBothSpellings() throws Exception {
    try (App app = Pool.start(Database.H2.create(), "memory:", Catalog.class)) {
      Stream<String> locks = Stream.of("sku-1", "SKU-1").map(app.bean(Catalog.class)::lockOf);

      assertThat(locks).containsExactly("item:sku-1", "item:sku-1");
    }
  }

  static class Later {
    @Locked(name = "a", fence = true)
    public CompletableFuture<String> pay() {
      return CompletableFuture.completedFuture("paid");
    }
  }

  static class Reactive {
    @Locked(name = "a", fence = true)
    public Mono<String> pay() {
      return Mono.just("paid");
    }
  }

  @ParameterizedTest
  @ValueSource(classes = {Later.class, Reactive.class})
  void aDeferredResultStopsTheApplication(Class<?> bean) {
    assertThatThrownBy(() -> App.start(bean, "leasehold.verify=off"))
        .hasMessageContaining("reactive or future result");
  }
}
