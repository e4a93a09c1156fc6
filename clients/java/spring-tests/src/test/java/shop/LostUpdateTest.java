package shop;

import static org.assertj.core.api.Assertions.assertThat;

import dev.leasehold.LockLostException;
import dev.leasehold.spring.Locked;
import dev.leasehold.testkit.RedisServer;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.ibatis.annotations.Select;
import org.apache.ibatis.annotations.Update;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.Transactional;

/** Two hosts hold one lock, since Redis has lost it. Each deposits by reading and then writing. */
class LostUpdateTest {
  interface Accounts {
    void deposit(Runnable afterRead);
  }

  static class WithJdbc implements Accounts {
    @Autowired JdbcTemplate sql;

    @Override
    @Locked(name = "account", fence = true)
    @Transactional
    public void deposit(Runnable afterRead) {
      long balance = sql.queryForObject("select balance from account", Long.class);
      afterRead.run();
      sql.update("update account set balance = ?", balance + 1);
    }
  }

  @Entity(name = "account")
  static class Account {
    @Id long id;
    long balance;
  }

  static class WithJpa implements Accounts {
    @PersistenceContext EntityManager entities;

    @Override
    @Locked(name = "account", fence = true)
    @Transactional
    public void deposit(Runnable afterRead) {
      Account account = entities.find(Account.class, 1L);
      afterRead.run();
      account.balance++;
    }

    public EntityManager entities() {
      return entities;
    }

    /** Passes the properties that begin with {@code jpa.} to Hibernate. */
    @Bean
    static LocalContainerEntityManagerFactoryBean entityManagerFactory(
        DataSource pool, Environment properties) {
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(pool);
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      factory.setJpaPropertyMap(
          Binder.get(properties)
              .bind("jpa", Bindable.mapOf(String.class, String.class))
              .orElse(Map.of()));
      factory.setManagedTypes(PersistenceManagedTypes.of(Account.class.getName()));
      return factory;
    }

    @Bean
    @Primary
    static JpaTransactionManager jpaTransactionManager(EntityManagerFactory factory) {
      return new JpaTransactionManager(factory);
    }
  }

  interface AccountMapper {
    @Select("select balance from account")
    long balance();

    @Update("update account set balance = #{balance}")
    void setBalance(long balance);
  }

  static class WithMyBatis implements Accounts {
    private final AccountMapper mapper;

    WithMyBatis(DataSource pool) throws Exception {
      SqlSessionFactoryBean factory = new SqlSessionFactoryBean();
      factory.setDataSource(pool);
      factory.getObject().getConfiguration().addMapper(AccountMapper.class);

      mapper = new SqlSessionTemplate(factory.getObject()).getMapper(AccountMapper.class);
    }

    @Override
    @Locked(name = "account", fence = true)
    @Transactional
    public void deposit(Runnable afterRead) {
      long balance = mapper.balance();
      afterRead.run();
      mapper.setBalance(balance + 1);
    }

    public void depositUnlocked() {
      mapper.setBalance(mapper.balance() + 1);
    }
  }

  static Stream<Arguments> frameworks() {
    return Stream.of(Database.POSTGRESQL, Database.MARIADB)
        .flatMap(database ->
            Stream.of(WithJdbc.class, WithJpa.class, WithMyBatis.class)
                .map(bean -> Arguments.of(database, bean)));
  }

  @Tag("long")
  @ParameterizedTest
  @MethodSource("frameworks")
  void bothDepositsCount(Database database, Class<?> bean) throws Exception {
    assertBothDepositsCount(database.create(), bean);
  }

  @Tag("servers")
  @Test
  void bothDepositsCountWithJpa() throws Exception {
    assertBothDepositsCount(Database.POSTGRESQL.create(), WithJpa.class);
  }

  @Tag("servers")
  @Test
  void bothDepositsCountWithMyBatis() throws Exception {
    assertBothDepositsCount(Database.MARIADB.create(), WithMyBatis.class);
  }

  @Tag("servers")
  @Test
  void bothDepositsCountWithTheDriverOfMysql() throws Exception {
    assertBothDepositsCount(
        Database.MARIADB.create().replace("mariadb:", "mysql:"), WithJdbc.class);
  }

  private static void assertBothDepositsCount(String url, Class<?> bean) throws Exception {
    try (RedisServer redis = RedisServer.start();
        App first = Pool.start(url, redis.url() + "?recovery=off", bean);
        App second = Pool.start(url, redis.url() + "?recovery=off", bean)) {
      JdbcTemplate sql = first.bean(JdbcTemplate.class);
      sql.execute("create table account as select 1 as id, 0 as balance");

      CompletableFuture<Boolean> secondHasRead = new CompletableFuture<>();
      FutureTask<?> secondDeposit =
          new FutureTask<>(
              () -> second.bean(Accounts.class).deposit(() -> secondHasRead.complete(true)), null);
      int deposits = 2;

      try {
        first
            .bean(Accounts.class)
            .deposit(() -> {
              redis.flush();
              new Thread(secondDeposit).start();

              assertThat(secondHasRead.completeOnTimeout(false, 1, TimeUnit.SECONDS).join())
                  .isFalse();
            });
      } catch (LockLostException rolledBack) {
        deposits--; // on a slow machine, a renewal finds the loss before the commit
      }
      secondDeposit.get();

      assertThat(sql.queryForObject("select balance from account", Integer.class))
          .isEqualTo(deposits);
    }
  }
}
