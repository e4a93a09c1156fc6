package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.commons.logging.LogFactory;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/** Throws or logs the problems of {@link Locked} methods, as {@code leasehold.verify} says. */
final class Findings {
  /** The values of the property. */
  enum Action {
    FAIL,
    WARN,
    OFF
  }

  static final String LOGGER = Locked.class.getName();

  private final @Nullable Action override;
  private final Set<String> logged = ConcurrentHashMap.newKeySet();

  Findings(Environment environment) {
    override = Binder.get(environment).bind("leasehold.verify", Action.class).orElse(null);
  }

  /** Reports that some of the method's work certainly runs without the lock. */
  void reportMistake(Method method, String reason) {
    report(Action.FAIL, describeMistake(method, reason));
  }

  /** Reports something that correct applications do too. */
  void reportSuspicion(Method method, String reason) {
    String name = ClassUtils.getQualifiedMethodName(method);
    report(Action.WARN, "@Locked may not take effect on %s: %s".formatted(name, reason));
  }

  /** States a rule that the application may well follow, so this never fails. */
  void advise(String message) {
    advise(LOGGER, message);
  }

  void advise(String logger, String message) {
    if (override != Action.OFF) {
      warnOnce(logger, message);
    }
  }

  static String describeMistake(Method method, String reason) {
    String name = ClassUtils.getQualifiedMethodName(method);
    return "@Locked cannot take effect on %s: %s".formatted(name, reason);
  }

  private void report(Action byDefault, String message) {
    Action action = override == null ? byDefault : override;

    if (action == Action.FAIL) {
      throw new IllegalStateException(message + " (leasehold.verify=warn only logs this)");
    }
    if (action == Action.WARN) {
      warnOnce(LOGGER, message);
    }
  }

  private void warnOnce(String logger, String message) {
    if (logged.add(message)) {
      LogFactory.getLog(logger).warn(message);
    }
  }
}
