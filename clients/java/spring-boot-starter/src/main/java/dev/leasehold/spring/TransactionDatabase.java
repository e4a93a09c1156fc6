package dev.leasehold.spring;

import dev.leasehold.Fence;
import dev.leasehold.FenceTable;
import dev.leasehold.spring.hibernate.JpaSession;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/**
 * The JDBC connection of this thread's transaction, on which {@code LockedTransaction} writes its
 * fences. This class needs spring-jdbc.
 */
final class TransactionDatabase {
  /** Matches each option of a JDBC URL except {@code currentSchema}. */
  private static final Pattern OPTIONS = Pattern.compile("[?&;](?!currentSchema=)[^&;]*");

  /** It applies the transaction's timeout, and translates errors as the application expects. */
  private final JdbcTemplate template;

  private final DataSource source;
  private final ConnectionHolder holder;

  private TransactionDatabase(DataSource source, ConnectionHolder holder) {
    this.template = new JdbcTemplate(source);
    this.source = source;
    this.holder = holder;
  }

  /** Returns nothing unless statements would certainly run inside the manager's transaction. */
  static Optional<TransactionDatabase> of(TransactionManager manager) {
    return dataSourceOf(manager) instanceof DataSource source
            && TransactionSynchronizationManager.getResource(source)
                instanceof ConnectionHolder holder
        ? Optional.of(new TransactionDatabase(source, holder))
        : Optional.empty();
  }

  private static @Nullable Object dataSourceOf(TransactionManager manager) {
    if (manager instanceof ResourceTransactionManager resources
        && resources.getResourceFactory() instanceof DataSource source) {
      return source;
    }

    // The managers for JPA and Hibernate have this method, but no interface that declares it.
    Method getter = ReflectionUtils.findMethod(manager.getClass(), "getDataSource");
    return getter != null && getter.trySetAccessible()
        ? ReflectionUtils.invokeMethod(getter, manager)
        : null;
  }

  /**
   * Returns whether the database may be chosen only at the first statement, because a lazy proxy or
   * the JPA session delays the connection. The fence must then wait for the application's aspects,
   * which may set the routing key. Unlike {@link #routing}, this covers any lazy proxy, since one
   * may hide a router that is not Spring's.
   */
  boolean mayBeChosenLater(JpaSession session) {
    return Routing.isPossible(source, session);
  }

  /** Returns the router that has yet to choose the database. Call it before the first statement. */
  Optional<Routing> routing(JpaSession session) {
    return Routing.of(source, session);
  }

  Connection connection() {
    return holder.getConnection();
  }

  /** Adds a callback that gets the SQL of each statement of JDBC or MyBatis, before it runs. */
  void beforeStatement(Consumer<String> callback) {
    ObservedConnection.install(holder, callback);
  }

  /**
   * Identifies the fence table: the JDBC URL without any option but the schema. Two pools that
   * reach the same table through that URL then have the same ID. {@link LockedTransaction} compares
   * IDs to detect a fence that would wait for this thread's own suspended transaction.
   */
  String id() {
    String url = template.execute((Connection connection) -> connection.getMetaData().getURL());
    // The schema follows `?` or `&`, depending on its position, which must not change the ID.
    return OPTIONS.matcher(String.valueOf(url)).replaceAll("").replace('&', '?');
  }

  void write(List<Fence> fences) {
    template.execute((Connection connection) -> {
      FenceTable.write(connection, fences);
      return true;
    });
  }
}
