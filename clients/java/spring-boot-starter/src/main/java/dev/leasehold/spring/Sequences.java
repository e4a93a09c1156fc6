package dev.leasehold.spring;

import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.stream.BaseStream;
import java.util.stream.DoubleStream;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;

/** Reads lazy sequences into memory, so that their elements are computed under the lock. */
final class Sequences {
  private static final Set<Class<?>> TYPES =
      Set.of(Stream.class, IntStream.class, LongStream.class, DoubleStream.class, Iterator.class);

  private Sequences() {}

  static boolean isSequence(Class<?> declared) {
    return TYPES.contains(declared);
  }

  /** Returns a copy that has the declared type, or nothing if the result is no such sequence. */
  static Optional<Object> read(Object result, Class<?> declared) {
    if (declared == Iterator.class) {
      List<Object> elements = new ArrayList<>();
      ((Iterator<?>) result).forEachRemaining(elements::add);
      // Removing from the copy would silently leave the original unchanged.
      return Optional.of(Collections.unmodifiableList(elements).iterator());
    }
    if (result instanceof Iterable<?> iterable && isLazy(iterable, declared)) {
      List<Object> elements = new ArrayList<>();
      iterable.forEach(elements::add);
      return Optional.of(Collections.unmodifiableList(elements));
    }
    if (result instanceof BaseStream<?, ?> stream
        && (isSequence(declared) || declared.isAssignableFrom(BaseStream.class))) {
      try (stream) {
        return read(stream);
      }
    }
    return Optional.empty();
  }

  /** A named class, such as Spring Data's page, is a value that its caller may cast. */
  private static boolean isLazy(Iterable<?> result, Class<?> declared) {
    Class<?> type = result.getClass();
    boolean isOnlyIterable = List.of(type.getInterfaces()).equals(List.of(Iterable.class));
    return ResultKind.isUnnamed(type)
        && !(result instanceof Collection)
        && (declared == Iterable.class || (declared == Object.class && isOnlyIterable));
  }

  private static Optional<Object> read(BaseStream<?, ?> stream) {
    if (stream instanceof Stream<?> objects) {
      return Optional.of(objects.toList().stream());
    }
    if (stream instanceof IntStream ints) {
      return Optional.of(IntStream.of(ints.toArray()));
    }
    if (stream instanceof LongStream longs) {
      return Optional.of(LongStream.of(longs.toArray()));
    }
    return stream instanceof DoubleStream doubles
        ? Optional.of(DoubleStream.of(doubles.toArray()))
        : Optional.empty();
  }
}
