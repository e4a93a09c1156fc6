package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.JpaSession;
import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.Objects;
import java.util.Optional;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.util.ReflectionUtils;

/**
 * A routing data source that chooses a transaction's database only at its first statement. This
 * class needs spring-jdbc.
 *
 * <p>The fence is that first statement, so it chooses the database before the method runs. A
 * routing key that the method sets comes too late. This class finds such data sources, and reads
 * their current choice for {@code RoutingGuard}.
 *
 * <p>The warning at start-up never fails, since most such applications route correctly.
 */
final class Routing {
  static final String RULE =
      "set the routing key in the caller or in an aspect, never in the fenced method";

  private static final Method CURRENT_KEY = protectedMethod("determineCurrentLookupKey");
  private static final Method CURRENT_TARGET = protectedMethod("determineTargetDataSource");

  private final AbstractRoutingDataSource router;

  private Routing(AbstractRoutingDataSource router) {
    this.router = router;
  }

  private static Method protectedMethod(String name) {
    Method method =
        Objects.requireNonNull(ReflectionUtils.findMethod(AbstractRoutingDataSource.class, name));
    ReflectionUtils.makeAccessible(method);
    return method;
  }

  /** Returns nothing if the session's transaction chooses its database when it begins. */
  static Optional<Routing> of(DataSource source, JpaSession session) {
    Optional<? extends DataSource> delayed =
        session.awaitsConnection()
            ? Optional.of(source)
            : unwrap(source, LazyConnectionDataSourceProxy.class);

    return delayed
        .flatMap(target -> unwrap(target, AbstractRoutingDataSource.class))
        .map(Routing::new);
  }

  /** A lazy proxy may also hide a router that is not Spring's. */
  static boolean isPossible(DataSource source, JpaSession session) {
    return unwrap(source, LazyConnectionDataSourceProxy.class).isPresent()
        || of(source, session).isPresent();
  }

  private static <T> Optional<T> unwrap(DataSource source, Class<T> type) {
    try {
      return source.isWrapperFor(type) ? Optional.of(source.unwrap(type)) : Optional.empty();
    } catch (SQLException | RuntimeException e) {
      // A router asks its current target, and may have none.
      return Optional.empty();
    }
  }

  /** Looks only at the data sources that exist, so that a lazy one stays lazy. */
  static void warnAtStartUp(ConfigurableListableBeanFactory beans, Findings findings) {
    for (String name : beans.getBeanNamesForType(DataSource.class, false, false)) {
      if (beans.getSingleton(name) instanceof DataSource source
          && of(source, JpaSession.NONE).isPresent()) {
        warn(findings);
      }
    }
  }

  static void warn(Findings findings) {
    findings.advise(
        "@Locked(fence = true) chooses the database of a lazy routing DataSource before the"
            + " method runs: "
            + RULE);
  }

  @Nullable Object currentKey() {
    return ReflectionUtils.invokeMethod(CURRENT_KEY, router);
  }

  /** Returns null if the current key has no database. */
  @Nullable Object currentTarget() {
    try {
      return ReflectionUtils.invokeMethod(CURRENT_TARGET, router);
    } catch (IllegalStateException unknownKey) {
      return null;
    }
  }
}
