package dev.leasehold.spring;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.Statement;
import java.util.Objects;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.ConnectionProxy;
import org.springframework.util.ReflectionUtils;

/** Runs a callback before a transaction's connection creates a statement. */
final class ObservedConnection implements InvocationHandler {
  private final Connection target;
  private final Runnable callback;

  private ObservedConnection(Connection target, Runnable callback) {
    this.target = target;
    this.callback = callback;
  }

  /**
   * Replaces the connection inside its holder, through a protected setter. A new holder would not
   * do, since the transaction manager keeps a reference to this one.
   */
  static void install(ConnectionHolder holder, Runnable callback) {
    Object proxy =
        Proxy.newProxyInstance(
            ConnectionProxy.class.getClassLoader(),
            new Class<?>[] {ConnectionProxy.class},
            new ObservedConnection(holder.getConnection(), callback));

    Method setter =
        Objects.requireNonNull(
            ReflectionUtils.findMethod(ConnectionHolder.class, "setConnection", Connection.class));
    ReflectionUtils.makeAccessible(setter);
    ReflectionUtils.invokeMethod(setter, holder, proxy);
  }

  @Override
  @SuppressWarnings("ReferenceEquality")
  public @Nullable Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
    if (method.getName().equals("getTargetConnection")) {
      return target;
    }

    // Spring closes a released connection unless it equals that of the transaction.
    if (method.getName().equals("equals")) {
      return proxy == arguments[0] || target.equals(arguments[0]);
    }

    if (Statement.class.isAssignableFrom(method.getReturnType())) {
      callback.run();
    }

    try {
      return method.invoke(target, arguments);
    } catch (InvocationTargetException e) {
      throw e.getTargetException();
    }
  }
}
