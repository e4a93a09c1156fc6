package dev.leasehold.spring;

import dev.leasehold.Fence;
import dev.leasehold.FenceTable;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/** The database of this thread's transaction. This class needs spring-jdbc. */
final class TransactionDatabase {
  private static final Pattern OPTIONS = Pattern.compile("[?&;](?!currentSchema=)[^&;]*");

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
    return callIfPresent(manager, "getDataSource");
  }

  private static @Nullable Object callIfPresent(@Nullable Object target, String getter) {
    Method method = target == null ? null : ReflectionUtils.findMethod(target.getClass(), getter);
    return method != null && method.trySetAccessible()
        ? ReflectionUtils.invokeMethod(method, target)
        : null;
  }

  /** Returns whether Hibernate's session has entities. JPA itself cannot tell. */
  static boolean hasCachedEntities(TransactionManager manager) {
    if (!(manager instanceof ResourceTransactionManager resources)) {
      return false;
    }

    Object holder = TransactionSynchronizationManager.getResource(resources.getResourceFactory());
    Object statistics = callIfPresent(callIfPresent(holder, "getEntityManager"), "getStatistics");
    return callIfPresent(statistics, "getEntityCount") instanceof Integer count && count > 0;
  }

  /** Returns the URL without options but the schema, so that two pools of one table have one ID. */
  String id() {
    String url = template.execute((Connection connection) -> connection.getMetaData().getURL());
    return OPTIONS.matcher(String.valueOf(url)).replaceAll("").replace('&', '?');
  }

  void write(List<Fence> fences) {
    template.execute(
        (Connection connection) -> {
          FenceTable.write(connection, fences);
          return true;
        });
  }
}
