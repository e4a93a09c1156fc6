package applications;

import applications.Program.Library;
import com.zaxxer.hikari.HikariDataSource;
import dev.leasehold.spring.Locked;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.apache.ibatis.session.SqlSessionFactory;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.aop.MethodBeforeAdvice;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import shop.App;

/** The Spring application in which programs run, with the starter's defaults. */
record Application(App app, Tables tables) {
  static Application start(Tables tables, boolean hasJpa) {
    App app =
        App.start(
            List.of(Common.class, hasJpa ? Jpa.class : Sql.class, LockedMethods.class),
            "database=" + tables.url,
            "leasehold.fence.initialize-schema=always");
    return new Application(app, tables);
  }

  <T> T bean(Class<T> type) {
    return app.bean(type);
  }

  Ledger ledger(Library library) {
    return switch (library) {
      case JDBC -> {
        JdbcTemplate sql = bean(JdbcTemplate.class);
        yield new SqlLedger(query -> sql.queryForList(query, Long.class), sql::update);
      }
      case MYBATIS -> {
        var mapper = bean(SqlSessionTemplate.class).getMapper(SqlLedger.Mapper.class);
        yield new SqlLedger(mapper::query, mapper::update);
      }
      case JPA, JPA_WITH_OPEN_IN_VIEW -> new JpaLedger(bean(EntityManagerFactory.class));
    };
  }

  /** The body is no argument, since the starter would search its fields for entities. */
  static class LockedMethods {
    static final ScopedValue<Runnable> BODY = ScopedValue.newInstance();

    @Locked("account:#{#id}")
    public void plain(long id, Object entity) {
      BODY.get().run();
    }

    @Locked("account:#{#id}")
    @Transactional
    public void transactional(long id, Object entity) {
      BODY.get().run();
    }

    @Locked(name = "account:#{#id}", fence = true)
    @Transactional
    public void fenced(long id, Object entity) {
      BODY.get().run();
    }
  }

  /** A pool that counts the statements that are created on its connections. */
  static class CountingPool extends HikariDataSource {
    long statements;

    @Override
    public Connection getConnection() throws SQLException {
      MethodBeforeAdvice count =
          (method, _, _) -> statements += method.getName().endsWith("Statement") ? 1 : 0;

      ProxyFactory proxy = new ProxyFactory(super.getConnection());
      proxy.addAdvice(count);
      return (Connection) proxy.getProxy();
    }
  }

  @EnableTransactionManagement
  static class Common {
    @Bean
    CountingPool dataSource(Environment properties) {
      CountingPool pool = new CountingPool();
      pool.setJdbcUrl(properties.getProperty("database"));
      pool.setMinimumIdle(1);
      return pool;
    }

    @Bean
    JdbcTemplate jdbcTemplate(DataSource pool) {
      return new JdbcTemplate(pool);
    }
  }

  static class Sql {
    @Bean
    JdbcTransactionManager transactionManager(DataSource pool) {
      return new JdbcTransactionManager(pool);
    }

    @Bean
    SqlSessionTemplate mybatis(DataSource pool) throws Exception {
      SqlSessionFactoryBean builder = new SqlSessionFactoryBean();
      builder.setDataSource(pool);

      SqlSessionFactory factory = builder.getObject();
      factory.getConfiguration().addMapper(SqlLedger.Mapper.class);
      return new SqlSessionTemplate(factory);
    }
  }

  static class Jpa {
    @Bean
    LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource pool) {
      var factory = new LocalContainerEntityManagerFactoryBean();
      factory.setDataSource(pool);
      factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      factory.setManagedTypes(
          PersistenceManagedTypes.of(
              JpaLedger.Account.class.getName(), JpaLedger.Invoice.class.getName()));
      factory.setJpaPropertyMap(Map.of("hibernate.cache.use_second_level_cache", "false"));
      return factory;
    }

    @Bean
    JpaTransactionManager transactionManager(EntityManagerFactory factory) {
      return new JpaTransactionManager(factory);
    }
  }
}
