package dev.leasehold.spring;

import dev.leasehold.FenceTable;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableBeanFactory;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcOperations;
import org.springframework.util.ClassUtils;

/** Creates the table of the fences, as {@code leasehold.fence.initialize-schema} says. */
final class FenceSchema implements SmartInitializingSingleton {
  /** The values of the property. */
  enum Mode {
    ALWAYS,
    EMBEDDED,
    NEVER
  }

  private static final String PROPERTY = "leasehold.fence.initialize-schema";

  private final ConfigurableBeanFactory beans;
  private final Mode mode;
  private volatile boolean isInitialized;

  FenceSchema(ConfigurableBeanFactory beans, Environment environment) {
    this.beans = beans;
    this.mode = Binder.get(environment).bind(PROPERTY, Mode.class).orElseGet(() -> Mode.EMBEDDED);
  }

  /** Runs after Flyway, which rejects a schema that already has a table. */
  @Override
  public void afterSingletonsInstantiated() {
    if (mode == Mode.ALWAYS) {
      initialize();
    }
  }

  /** Is called for each fenced method, so that an application without one gets no table. */
  void initialize() {
    boolean mayBeEmbedded = ClassUtils.isPresent("org.h2.Driver", beans.getBeanClassLoader());
    if (isInitialized || mode == Mode.NEVER || (mode == Mode.EMBEDDED && !mayBeEmbedded)) {
      return;
    }

    try {
      Table.create(beans, mode);
    } catch (RuntimeException e) {
      if (mode == Mode.ALWAYS) {
        throw e;
      }
      // The database is down or ambiguous, so it is not an embedded one.
    }

    isInitialized = true;
  }

  /** A separate class, since a runtime without the module java.sql must load the outer one. */
  private static final class Table {
    private static final String JDBC_OPERATIONS = "org.springframework.jdbc.core.JdbcOperations";

    static void create(BeanFactory beans, Mode mode) {
      // Force the migrations to run first. Spring Boot runs them before it creates a JdbcOperations
      // bean, even if all beans are lazy.
      if (ClassUtils.isPresent(JDBC_OPERATIONS, Table.class.getClassLoader())) {
        var _ = beans.getBeanProvider(JdbcOperations.class).stream().toList();
      }

      try (Connection connection = beans.getBean(DataSource.class).getConnection()) {
        if (mode == Mode.ALWAYS || connection.getMetaData().getDatabaseProductName().equals("H2")) {
          create(connection);
        }
      } catch (SQLException e) {
        throw new IllegalStateException(PROPERTY + " cannot create the table leasehold_fence", e);
      }
    }

    private static void create(Connection connection) throws SQLException {
      boolean wasAutoCommit = connection.getAutoCommit();
      connection.setAutoCommit(true);

      try {
        FenceTable.create(connection);
      } catch (SQLException conflict) {
        // On PostgreSQL, IF NOT EXISTS fails if another instance creates the table just then.
        FenceTable.create(connection);
      } finally {
        connection.setAutoCommit(wasAutoCommit);
      }
    }
  }
}
