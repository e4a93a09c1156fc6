package dev.leasehold.spring;

import dev.leasehold.LockOptions;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.beans.factory.config.ConfigurableBeanFactory;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.annotation.MergedAnnotation;
import org.springframework.core.annotation.MergedAnnotations;
import org.springframework.core.annotation.MergedAnnotations.SearchStrategy;
import org.springframework.core.env.Environment;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.annotation.Schedules;

/** The validated settings of one {@link Locked} method. */
final class LockedMethod {
  static final String FENCE_NEEDS_VALUE =
      "fence = true cannot protect a reactive or future result, whose work may run outside of the"
          + " transaction: fence a blocking method of another bean, and call that";

  private static final Duration MIN_TTL = Duration.ofMillis(400);
  private static final Duration ONE_DAY = Duration.ofHours(24);

  private final List<LockName> names;

  /** True for the attribute {@code names}, in which a collection stands for its elements. */
  private final boolean locksEachElement;

  final LockOptions options;
  final Duration timeout;
  final Duration ttl;
  final boolean skipsIfBusy;
  final boolean isFenced;
  final ResultKind kind;
  final Sequences.Mode streams;

  /** Throws an {@link IllegalArgumentException} if the annotation cannot take effect. */
  LockedMethod(
      Method method,
      LeaseholdProperties defaults,
      Sequences.Mode streams,
      ConfigurableBeanFactory beans,
      Findings findings) {
    MergedAnnotations annotations = annotations(method);
    MergedAnnotation<Locked> merged = annotations.get(Locked.class);
    Locked locked = merged.synthesize();
    Attributes text = new Attributes(beans);
    boolean isScheduled =
        annotations.isPresent(Scheduled.class) || annotations.isPresent(Schedules.class);
    skipsIfBusy = isScheduled || locked.skipIfBusy();

    this.streams = streams;
    kind = ResultKind.of(method);
    kind.requireLibraries(method);

    isFenced = locked.fence();
    rejectIf(isFenced && finishesLater(method), FENCE_NEEDS_VALUE);

    rejectIf(
        locked.skipIfBusy() && !kind.mayBeEmpty(method),
        "skipIfBusy needs a void method, a Mono or a Flux");
    rejectIf(
        locked.interruptOnLoss() && kind == ResultKind.FUTURE,
        "interruptOnLoss cannot stop a future: use CurrentLock.hold().onLost(...)");
    rejectIf(
        locked.interruptOnLoss() && kind.isReactive(),
        "interruptOnLoss has no thread to interrupt; a loss cancels the work anyway");
    rejectIf(
        isScheduled && locked.minHold().isBlank(),
        "a @Scheduled method needs a minHold, or a host whose clock is late repeats a short job");

    // An interface's annotation refers to the interface's parameter names.
    Method source = merged.getSource() instanceof Method declared ? declared : method;
    Consumer<String> mistakes = reason -> findings.reportMistake(method, reason);
    names =
        templates(locked, text).stream()
            .map(template -> new LockName(template, source, beans, mistakes))
            .toList();
    locksEachElement = locked.names().length > 0;

    timeout =
        text.duration("timeout", locked.timeout())
            .orElse(isScheduled ? Duration.ZERO : defaults.timeout());
    ttl = text.duration("ttl", locked.ttl()).orElse(defaults.ttl());
    options = options(locked, text, ttl).timeout(timeout);
  }

  /** Returns the distinct names of the locks for one call. */
  List<String> evaluateNames(MethodInvocation call) {
    Object bean = call.getThis();
    if (!locksEachElement) {
      return List.of(names.get(0).evaluate(bean, call.getArguments()));
    }

    Set<String> all = new LinkedHashSet<>();
    for (LockName name : names) {
      all.addAll(name.evaluateEach(bean, call.getArguments()));
      LockName.checkCount(all.size());
    }

    // If all collections are empty, lock one name such as "item:[]", so that the method can always
    // rely on having a hold.
    return all.isEmpty()
        ? List.of(names.get(0).evaluateEmpty(bean, call.getArguments()))
        : List.copyOf(all);
  }

  private static boolean finishesLater(Method method) {
    Class<?> result = method.getReturnType();

    return ResultKind.of(method) != ResultKind.VALUE
        || (ResultKind.isDeferred(result) && !Sequences.isSequence(result));
  }

  private static List<String> templates(Locked locked, Attributes text) {
    boolean hasSeveral = locked.names().length > 0;
    rejectIf(hasSeveral && !locked.name().isEmpty(), "it has both name and names");
    List<String> templates =
        (hasSeveral ? Arrays.stream(locked.names()) : Stream.of(locked.name()))
            .map(text::resolve)
            .toList();
    rejectIf(templates.stream().anyMatch(String::isBlank), "it has no name");
    return templates;
  }

  static boolean isAnnotated(Method method) {
    return annotations(method).isPresent(Locked.class);
  }

  static boolean isFenced(Method method) {
    MergedAnnotation<Locked> locked = annotations(method).get(Locked.class);
    return locked.isPresent() && locked.getBoolean("fence");
  }

  static MergedAnnotations annotations(Method method) {
    return MergedAnnotations.from(method, SearchStrategy.TYPE_HIERARCHY);
  }

  private static LockOptions options(Locked locked, Attributes text, Duration ttl) {
    Duration minHold = text.duration("minHold", locked.minHold()).orElse(Duration.ZERO);
    rejectIf(
        ttl.compareTo(MIN_TTL) < 0 || ttl.compareTo(ONE_DAY) > 0,
        "ttl must be between 400ms and 24h");
    rejectIf(minHold.compareTo(ONE_DAY) > 0, "minHold must be at most 24h");
    LockOptions renewed = LockOptions.defaults().minHold(minHold);
    Optional<Duration> lease = text.duration("lease", locked.lease());
    LockOptions options = lease.map(renewed::lease).orElse(renewed);

    // The lease is the limit on the whole hold. If it is longer than the default TTL and the
    // application has set no TTL, pass none: the client then derives a longer one from the lease.
    boolean isTtlSet = !text.resolve(locked.ttl()).isBlank() || text.isSet("leasehold.ttl");
    if (isTtlSet || lease.filter(limit -> limit.compareTo(ttl) > 0).isEmpty()) {
      options = options.ttl(ttl);
    }

    return locked.interruptOnLoss() ? options.interruptOnLoss() : options;
  }

  private static void rejectIf(boolean isWrong, String reason) {
    if (isWrong) {
      throw new IllegalArgumentException(reason);
    }
  }

  /** Reads the text attributes of the annotation. */
  private record Attributes(ConfigurableBeanFactory beans) {
    String resolve(String text) {
      String resolved = beans.resolveEmbeddedValue(text);
      return resolved == null ? "" : resolved;
    }

    boolean isSet(String property) {
      return Binder.get(beans.getBean(Environment.class)).bind(property, String.class).isBound();
    }

    Optional<Duration> duration(String attribute, String text) {
      String value = resolve(text).strip();
      if (value.isEmpty()) {
        return Optional.empty();
      }
      // Spring Boot would read "10" as milliseconds, where Redisson's users mean seconds.
      rejectIf(value.matches("[1-9][0-9]*"), attribute + " needs a unit, as in " + value + "s");
      Duration duration;
      try {
        duration = DurationStyle.detectAndParse(value);
      } catch (IllegalArgumentException e) {
        throw new IllegalArgumentException(attribute + ": " + e.getMessage(), e);
      }
      rejectIf(duration.isNegative(), attribute + " must not be negative");
      return Optional.of(duration);
    }
  }
}
