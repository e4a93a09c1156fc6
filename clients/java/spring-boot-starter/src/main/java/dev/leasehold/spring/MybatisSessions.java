package dev.leasehold.spring;

import static java.util.Objects.requireNonNull;

import java.lang.reflect.Field;
import java.sql.Connection;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** The sessions of MyBatis on this thread. It uses reflection, since that is no dependency. */
final class MybatisSessions {
  private static final String HOLDER = "org.mybatis.spring.SqlSessionHolder";

  static final boolean HAS_MYBATIS =
      ClassUtils.isPresent(HOLDER, MybatisSessions.class.getClassLoader());

  private MybatisSessions() {}

  private static List<Object> holders() {
    return TransactionSynchronizationManager.getResourceMap().values().stream()
        .filter(resource -> resource.getClass().getName().equals(HOLDER))
        .toList();
  }

  /** A session would repeat the results of its queries from before the lock. */
  static void clearCaches() {
    holders().forEach(holder -> call(call(holder, "getSqlSession"), "clearCache"));
  }

  /**
   * Replaces the connection that each session keeps with the proxy that equals it. Returns false if
   * the writes of a session may still bypass the proxies.
   */
  static boolean switchTo(List<Connection> proxies) {
    boolean isComplete = true;
    for (Object holder : holders()) {
      isComplete &= switchTo(proxies, holder);
    }
    return isComplete;
  }

  private static boolean switchTo(List<Connection> proxies, Object holder) {
    Object session = call(holder, "getSqlSession");
    Field executor = findField(session, "executor");
    if (executor == null) {
      return false;
    }

    Object transaction = call(ReflectionUtils.getField(executor, session), "getTransaction");
    Field connection = findField(transaction, "connection");
    if (connection == null) {
      return false;
    }

    if (ReflectionUtils.getField(connection, transaction) instanceof Connection kept) {
      proxies.stream()
          .filter(proxy -> proxy.equals(kept))
          .forEach(proxy -> ReflectionUtils.setField(connection, transaction, proxy));
    }

    // The other executors reuse the statements that they have prepared.
    return "SIMPLE".equals(String.valueOf(call(holder, "getExecutorType")));
  }

  private static @Nullable Field findField(@Nullable Object target, String name) {
    Field field = ReflectionUtils.findField(requireNonNull(target).getClass(), name);
    return field != null && field.trySetAccessible() ? field : null;
  }

  private static @Nullable Object call(@Nullable Object target, String name) {
    Class<?> type = requireNonNull(target).getClass();
    return ReflectionUtils.invokeMethod(
        requireNonNull(ReflectionUtils.findMethod(type, name)), target);
  }
}
