package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.FenceTable;
import dev.leasehold.spring.Locked;
import jakarta.persistence.EntityManager;
import java.sql.Connection;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.aspectj.lang.ProceedingJoinPoint;
import org.aspectj.lang.annotation.Around;
import org.aspectj.lang.annotation.Aspect;
import org.aspectj.lang.annotation.Before;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import shop.LostUpdateTest.Account;
import shop.LostUpdateTest.Accounts;
import shop.LostUpdateTest.WithJpa;
import shop.LostUpdateTest.WithMyBatis;

/** A fence never changes the database to which a routing data source sends the writes. */
class RoutingTest {
  private static final ThreadLocal<String> TENANT = new ThreadLocal<>();

  private static JdbcTemplate byDefault;
  private static JdbcTemplate ofAcme;

  @EnableTransactionManagement(proxyTargetClass = true)
  static class Tenants {
    @Bean
    DataSource dataSource(Environment properties) {
      AbstractRoutingDataSource router =
          new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
              return TENANT.get();
            }
          };
      router.setDefaultTargetDataSource(byDefault.getDataSource());
      router.setTargetDataSources(Map.of("acme", ofAcme.getDataSource()));
      router.afterPropertiesSet();

      boolean isLazy = properties.getProperty("lazy", Boolean.class, true);
      return isLazy ? new LazyConnectionDataSourceProxy(router) : router;
    }

    @Bean
    JdbcTemplate jdbcTemplate(DataSource source) {
      return new JdbcTemplate(source);
    }

    @Bean
    JdbcTransactionManager transactionManager(DataSource source) {
      return new JdbcTransactionManager(source);
    }
  }

  static class Teller {
    @Locked(name = "a", fence = true)
    @Transactional
    public void inAcme(Runnable work) {
      work.run();
    }
  }

  @Aspect
  static class TenantAspect {
    @Around("execution(* shop.RoutingTest.Teller.inAcme(..))")
    public Object route(ProceedingJoinPoint call) throws Throwable {
      TENANT.set("acme");
      try {
        return call.proceed();
      } finally {
        TENANT.remove();
      }
    }
  }

  @Aspect
  static class ReadingAspect {
    static final List<Integer> FENCES_SEEN = new ArrayList<>();

    @Autowired JdbcTemplate sql;

    @Before("execution(* shop.RoutingTest.Teller.inAcme(..))")
    public void read() {
      FENCES_SEEN.add(fences(sql));
    }
  }

  @BeforeEach
  void createDatabases() throws Exception {
    byDefault = createDatabase();
    ofAcme = createDatabase();
  }

  @AfterEach
  void clearKey() {
    TENANT.remove();
  }

  private static JdbcTemplate createDatabase() throws Exception {
    JdbcTemplate sql = new JdbcTemplate(new DriverManagerDataSource(Database.H2.create()));
    sql.execute("create table account as select 1 as id, 0 as balance");

    try (Connection connection = sql.getDataSource().getConnection()) {
      FenceTable.create(connection);
    }
    return sql;
  }

  private static App start(Class<?> bean, String... properties) {
    return App.start(List.of(Tenants.class, Scopes.class, Teller.class, bean), properties);
  }

  private static void deposit(App app) {
    app.bean(JdbcTemplate.class).update("update account set balance = balance + 1");
  }

  private static void asTenant(String tenant, Runnable work) {
    TENANT.set(tenant);
    try {
      work.run();
    } finally {
      TENANT.remove();
    }
  }

  private static int fences(JdbcTemplate sql) {
    return sql.queryForObject("select count(*) from leasehold_fence", Integer.class);
  }

  private static void assertBalances(int inDefault, int inAcme) {
    String query = "select balance from account";

    assertThat(byDefault.queryForObject(query, Integer.class)).as("default").isEqualTo(inDefault);
    assertThat(ofAcme.queryForObject(query, Integer.class)).as("acme").isEqualTo(inAcme);
  }

  private static void assertRollsBack(App app, Runnable body) {
    assertThatIllegalStateException()
        .isThrownBy(() -> app.bean(Scopes.class).fenced(body))
        .withMessageContaining("the routing key changed from null to acme");
  }

  @Test
  void anAspectChoosesTheDatabaseOfTheFence() {
    try (App app = start(TenantAspect.class)) {
      app.bean(Teller.class).inAcme(() -> deposit(app));
    }

    assertBalances(0, 1);
    assertThat(fences(ofAcme)).isEqualTo(1);
    assertThat(fences(byDefault)).isZero();
  }

  @Test
  void aKeyThatTheMethodSetsRollsBack() {
    try (App app = start(WithMyBatis.class)) {
      Runnable withJdbc = () -> asTenant("acme", () -> deposit(app));
      Runnable withMyBatis = () -> asTenant("acme", app.bean(WithMyBatis.class)::depositUnlocked);

      assertRollsBack(app, withJdbc);
      assertRollsBack(app, () -> assertThatIllegalStateException().isThrownBy(withJdbc::run));
      assertThatThrownBy(() -> app.bean(Scopes.class).fenced(withMyBatis))
          .hasStackTraceContaining("the routing key changed from null to acme");
    }

    assertBalances(0, 0);
  }

  @Test
  void aKeyThatWouldChooseNothingElseIsAccepted() {
    try (App app = start(TenantAspect.class)) {
      Scopes scopes = app.bean(Scopes.class);

      scopes.fenced(() -> asTenant("uses the default", () -> deposit(app)));
      scopes.fenced(() -> asTenant("acme", () -> scopes.suspended(() -> deposit(app))));
      scopes.fenced(() -> {
        deposit(app);
        asTenant("acme", () -> deposit(app)); // the transaction has its database by now
      });
    }

    assertBalances(3, 1);
  }

  @Test
  void theCallerRoutesThroughALazyProxyWithOneWarning() {
    try (App app = start(WithMyBatis.class, "leasehold.verify=fail")) {
      assertThat(app.warnings()).singleElement().asString().contains("set the routing key");

      asTenant("acme", () -> app.bean(Scopes.class).fenced(() -> deposit(app)));
      asTenant("acme", () -> app.bean(Accounts.class).deposit(() -> {}));

      assertThat(app.warnings()).hasSize(1);
    }

    assertBalances(0, 2);
  }

  @Test
  void withoutALazyProxyTheFencePrecedesAspects() {
    try (App app = start(ReadingAspect.class, "lazy=false", "leasehold.verify=fail")) {
      asTenant("acme", () -> app.bean(Teller.class).inAcme(() -> deposit(app)));

      assertThat(app.warnings()).isEmpty();
    }

    assertBalances(0, 1);
    assertThat(ReadingAspect.FENCES_SEEN).containsExactly(1);
  }

  @Test
  void withoutAFenceALazyRouterCausesNoWarning() {
    try (App app = App.start(Tenants.class)) {
      assertThat(app.warnings()).isEmpty();
    }
  }

  @Test
  void jpaFollowsAnAspectButNotTheMethod() {
    assertJpaFollowsOnlyAnAspect();
  }

  /** Hibernate then takes its connection as late as a lazy proxy does. */
  @Tag("long")
  @Test
  void jpaFollowsAnAspectIfThePoolDisablesAutoCommit() {
    String property = "hibernate.connection.provider_disables_autocommit";
    for (JdbcTemplate each : List.of(byDefault, ofAcme)) {
      DriverManagerDataSource source = (DriverManagerDataSource) each.getDataSource();
      source.setUrl(source.getUrl() + ";AUTOCOMMIT=OFF");
    }

    assertJpaFollowsOnlyAnAspect("lazy=false", "jpa." + property + "=true");
  }

  private static void assertJpaFollowsOnlyAnAspect(String... properties) {
    List<Class<?>> beans =
        List.of(Tenants.class, Scopes.class, Teller.class, TenantAspect.class, WithJpa.class);

    try (App app = App.start(beans, properties)) {
      EntityManager entities = app.bean(WithJpa.class).entities();
      Runnable deposit = () -> entities.find(Account.class, 1L).balance++;
      Account opened = new Account();
      opened.id = 2;

      app.bean(Teller.class).inAcme(deposit);
      assertRollsBack(app, () -> asTenant("acme", deposit));
      assertBalances(0, 1);

      // Its first statement is the flush, after the aspect has cleared the key.
      app.bean(Teller.class).inAcme(() -> entities.persist(opened));
      assertThat(ofAcme.queryForList("select id from account")).hasSize(2);
    }
  }
}
