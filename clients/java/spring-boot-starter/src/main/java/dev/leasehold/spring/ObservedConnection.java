package dev.leasehold.spring;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.Statement;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.datasource.ConnectionHandle;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.ConnectionProxy;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.function.SingletonSupplier;

/** Passes the SQL of each statement of a transaction's connection to a callback. */
final class ObservedConnection implements InvocationHandler {
  /** The methods of a connection or a plain statement whose first argument is SQL. */
  private static final Pattern TAKES_SQL = Pattern.compile("prepare.*|execute.*|addBatch");

  /** The connection, or one of its plain statements. */
  private final Supplier<?> source;

  private final Consumer<String> callback;

  private ObservedConnection(Supplier<?> source, Consumer<String> callback) {
    this.source = source;
    this.callback = callback;
  }

  /**
   * Replaces the connection inside its holder, through a protected setter. A new holder would not
   * do, since the transaction manager keeps a reference to this one.
   */
  static void install(ConnectionHolder holder, Consumer<String> callback) {
    // A JPA session may take its connection only at its first statement.
    ConnectionHandle handle = Objects.requireNonNull(holder.getConnectionHandle());
    Object proxy =
        observe(SingletonSupplier.of(handle::getConnection), ConnectionProxy.class, callback);

    Method setter =
        Objects.requireNonNull(
            ReflectionUtils.findMethod(ConnectionHolder.class, "setConnection", Connection.class));
    ReflectionUtils.makeAccessible(setter);
    ReflectionUtils.invokeMethod(setter, holder, proxy);
  }

  private static Object observe(Supplier<?> source, Class<?> type, Consumer<String> callback) {
    return Proxy.newProxyInstance(
        ConnectionProxy.class.getClassLoader(),
        new Class<?>[] {type},
        new ObservedConnection(source, callback));
  }

  @Override
  @SuppressWarnings("ReferenceEquality")
  public @Nullable Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
    Object target = source.get();
    if (method.getName().equals("getTargetConnection")) {
      return target;
    }

    // Spring closes a released connection unless it equals that of the transaction.
    if (method.getName().equals("equals")) {
      return proxy == arguments[0] || target.equals(arguments[0]);
    }

    if (method.getParameterCount() > 0
        && arguments[0] instanceof String sql
        && TAKES_SQL.matcher(method.getName()).matches()) {
      callback.accept(sql);
    }

    try {
      Object result = method.invoke(target, arguments);
      return method.getReturnType() == Statement.class
          ? observe(() -> result, Statement.class, callback)
          : result;
    } catch (InvocationTargetException e) {
      throw e.getTargetException();
    }
  }
}
