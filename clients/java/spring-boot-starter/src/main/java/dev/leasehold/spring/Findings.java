package dev.leasehold.spring;

import dev.leasehold.spring.hibernate.OldData;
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

  static final String BY_HAND = "a lock that is taken by hand";

  private final @Nullable Action override;
  private final Set<String> logged = ConcurrentHashMap.newKeySet();

  Findings(Environment environment) {
    override = Binder.get(environment).bind("leasehold.verify", Action.class).orElse(null);
  }

  /** Reports that some of the method's work runs without the lock, or on data from before it. */
  void reportMistake(Method method, String reason) {
    report(Action.FAIL, describeMistake(method, reason));
  }

  /** Reports something that correct applications do too. */
  void reportSuspicion(Method method, String reason) {
    String name = ClassUtils.getQualifiedMethodName(method);
    report(Action.WARN, "@Locked may not take effect on %s: %s".formatted(name, reason));
  }

  /** Old data elsewhere in the session is only a suspicion, since the method may never use it. */
  void reportOldData(Method method, OldData data) {
    if (data.isUsed()) {
      reportMistake(method, data.reason());
    } else {
      reportSuspicion(method, data.reason());
    }
  }

  /** Like {@link #reportMistake}, for a lock that was taken by hand. */
  void reportMistakeByHand(String lock, String reason) {
    // Each message is remembered, so a warning leaves out the name.
    String subject = override == Action.WARN ? BY_HAND : "the lock \"" + lock + "\"";
    report(Action.FAIL, "%s cannot take effect: %s".formatted(subject, reason));
  }

  void reportSuspicionByHand(String reason) {
    report(Action.WARN, "%s may not take effect: %s".formatted(BY_HAND, reason));
  }

  /** States a rule that the application may well follow, so this never fails. */
  void advise(String message) {
    if (override != Action.OFF) {
      warnOnce(message);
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
      warnOnce(message);
    }
  }

  private void warnOnce(String message) {
    if (logged.add(message)) {
      LogFactory.getLog(Locked.class).warn(message);
    }
  }
}
