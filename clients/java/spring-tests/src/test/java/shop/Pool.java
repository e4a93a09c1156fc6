package shop;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.aop.MethodBeforeAdvice;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;

/** A connection pool for the property {@code database}, which counts the fence statements. */
@EnableTransactionManagement
class Pool {
  final AtomicInteger fenceStatements = new AtomicInteger();

  /** Starts an application with this pool and the table of the fences. */
  static App start(String database, String locks, Class<?>... beans) {
    return App.start(
        Stream.concat(Stream.of(Pool.class), Stream.of(beans)).toList(),
        "database=" + database,
        "leasehold.url=" + locks,
        "leasehold.fence.initialize-schema=always");
  }

  @Bean
  HikariDataSource dataSource(Environment properties) {
    HikariDataSource pool =
        new HikariDataSource() {
          @Override
          public Connection getConnection() throws SQLException {
            return counting(super.getConnection());
          }
        };

    pool.setJdbcUrl(properties.getProperty("database"));
    pool.setMinimumIdle(1);
    return pool;
  }

  private Connection counting(Connection connection) {
    MethodBeforeAdvice count =
        (method, arguments, target) -> {
          String sql = Arrays.toString(arguments);
          boolean onlyLocksRow = sql.contains("UPDATE token = token");
          if (sql.contains("INTO leasehold_fence") && !onlyLocksRow) {
            fenceStatements.incrementAndGet();
          }
        };

    ProxyFactory proxy = new ProxyFactory(connection);
    proxy.addAdvice(count);
    return (Connection) proxy.getProxy();
  }

  @Bean
  JdbcTemplate jdbcTemplate(DataSource pool) {
    return new JdbcTemplate(pool);
  }

  @Bean
  JdbcTransactionManager transactionManager(DataSource pool) {
    return new JdbcTransactionManager(pool);
  }
}
