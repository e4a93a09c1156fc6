package dev.leasehold.spring.hibernate;

import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import org.hibernate.Version;
import org.jspecify.annotations.Nullable;

/**
 * Runs the code that uses Hibernate's internals, which any version may change. Once they have
 * proved to differ, each locked call with loaded entities fails, and all other work continues.
 */
final class Internals {
  private static final Pattern HIBERNATE_CLASS = Pattern.compile("org[./]hibernate[./]");

  private static volatile @Nullable LinkageError mismatch;

  private Internals() {}

  /** Runs a step without which a locked method could use old data. */
  static void require(Runnable step) {
    attempt(step);

    if (mismatch != null) {
      throw new IllegalStateException(
          ("@Locked cannot bring loaded entities up to date on Hibernate %s: set"
                  + " spring.jpa.open-in-view=false and load them inside the locked method, or use"
                  + " a version of Leasehold that supports this Hibernate")
              .formatted(Version.getVersionString()),
          mismatch);
    }
  }

  /** Runs a step whose failure matters only to a later {@link #require}. */
  @SuppressWarnings("StaticAssignmentOfThrowable") // it is only the cause of later exceptions
  static void attempt(Runnable step) {
    if (mismatch != null) {
      return;
    }

    try {
      step.run();
    } catch (LinkageError e) {
      // A step also runs the application's converters and callbacks, whose errors are its own.
      if (!HIBERNATE_CLASS.matcher(e + " " + e.getCause()).find()) {
        throw e;
      }
      mismatch = e;
    }
  }

  /** Like {@link #attempt}, for a step with a result. */
  static <T> Optional<T> find(Supplier<T> step) {
    AtomicReference<T> result = new AtomicReference<>();

    attempt(() -> result.set(step.get()));
    return Optional.ofNullable(result.get());
  }
}
