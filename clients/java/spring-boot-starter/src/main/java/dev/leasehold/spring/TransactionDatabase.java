package dev.leasehold.spring;

import dev.leasehold.Fence;
import dev.leasehold.FenceTable;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.List;
import java.util.Optional;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** The database of this thread's transaction. Only this class needs spring-jdbc. */
final class TransactionDatabase {
  /** It applies the transaction's timeout, and translates errors as the application expects. */
  private final JdbcTemplate template;

  private TransactionDatabase(DataSource source) {
    template = new JdbcTemplate(source);
  }

  /** Returns nothing unless statements would certainly run inside the manager's transaction. */
  static Optional<TransactionDatabase> of(TransactionManager manager) {
    return dataSourceOf(manager) instanceof DataSource source
            && TransactionSynchronizationManager.hasResource(source)
        ? Optional.of(new TransactionDatabase(source))
        : Optional.empty();
  }

  private static @Nullable Object dataSourceOf(TransactionManager manager) {
    if (manager instanceof ResourceTransactionManager resources
        && resources.getResourceFactory() instanceof DataSource source) {
      return source;
    }

    // The managers for JPA and Hibernate have this method, but no interface that declares it.
    Method getter = ClassUtils.getMethodIfAvailable(manager.getClass(), "getDataSource");
    return getter == null ? null : ReflectionUtils.invokeMethod(getter, manager);
  }

  /** Returns the URL without its options, so that two pools of one database have the same ID. */
  String id() {
    String url = template.execute((Connection connection) -> connection.getMetaData().getURL());
    return String.valueOf(url).split("[?;]", 2)[0];
  }

  void write(List<Fence> fences) {
    template.execute(
        (Connection connection) -> {
          FenceTable.write(connection, fences);
          return true;
        });
  }
}
