package dev.leasehold.spring;

import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.BaseStream;
import java.util.stream.Collectors;
import java.util.stream.DoubleStream;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;

/** Reads lazy sequences into memory, so that their elements are computed under the lock. */
final class Sequences {
  /** The values of {@code leasehold.streams}. */
  enum Mode {
    EAGER,
    LAZY;

    static Mode of(Environment environment) {
      return Binder.get(environment).bind("leasehold.streams", Mode.class).orElseGet(() -> EAGER);
    }

    /**
     * Returns true if the application has chosen to read results of this type after the release.
     */
    boolean leavesUnread(Class<?> type) {
      return this == LAZY
          && Stream.of(BaseStream.class, Iterator.class, Iterable.class)
              .anyMatch(sequence -> sequence.isAssignableFrom(type));
    }
  }

  /** One element per 2 KiB of heap, so that an endless sequence ends before the memory does. */
  private static final long MAX_ELEMENTS = Runtime.getRuntime().maxMemory() / 2048;

  private static final Set<Class<?>> TYPES =
      Set.of(Stream.class, IntStream.class, LongStream.class, DoubleStream.class, Iterator.class);

  private Sequences() {}

  static boolean isSequence(Class<?> declared) {
    return TYPES.contains(declared);
  }

  /** Returns a copy that has the declared type, or nothing if the result is no such sequence. */
  static Optional<Object> read(Object result, Class<?> declared) {
    if (declared == Iterator.class) {
      return Optional.of(toList((Iterator<?>) result).iterator());
    }
    if (result instanceof Iterable<?> iterable && isLazy(iterable, declared)) {
      return Optional.of(toList(iterable.iterator()));
    }

    if (result instanceof BaseStream<?, ?> stream
        && (isSequence(declared) || declared.isAssignableFrom(BaseStream.class))) {
      try (stream) {
        return read(stream);
      }
    }

    return Optional.empty();
  }

  /**
   * Returns whether an iterable may be replaced by a list. Only a lambda or an anonymous class may:
   * a named class, such as Spring Data's page, is a value that its caller may cast.
   */
  private static boolean isLazy(Iterable<?> result, Class<?> declared) {
    Class<?> type = result.getClass();
    boolean isOnlyIterable = List.of(type.getInterfaces()).equals(List.of(Iterable.class));
    return ResultKind.isUnnamed(type)
        && !(result instanceof Collection)
        && (declared == Iterable.class || (declared == Object.class && isOnlyIterable));
  }

  private static List<Object> toList(Iterator<?> iterator) {
    List<Object> elements = new ArrayList<>();
    while (iterator.hasNext()) {
      elements.add(iterator.next());
      checkCount(elements.size());
    }

    // Removing from the copy would silently leave the original unchanged.
    return Collections.unmodifiableList(elements);
  }

  private static Optional<Object> read(BaseStream<?, ?> stream) {
    if (stream instanceof Stream<?> objects) {
      return Optional.of(copy(objects));
    }
    if (stream instanceof IntStream ints) {
      return Optional.of(copy(ints.boxed()).mapToInt(Integer::intValue));
    }
    if (stream instanceof LongStream longs) {
      return Optional.of(copy(longs.boxed()).mapToLong(Long::longValue));
    }
    if (stream instanceof DoubleStream doubles) {
      return Optional.of(copy(doubles.boxed()).mapToDouble(Double::doubleValue));
    }

    return Optional.empty();
  }

  /** Counts the elements itself, since {@code limit} buffers those of a parallel stream. */
  private static <T> Stream<T> copy(Stream<T> stream) {
    AtomicLong count = new AtomicLong();
    Stream<T> counted = stream.peek(element -> checkCount(count.incrementAndGet()));

    // `toList` would allocate the memory for a huge range at once.
    List<T> elements = counted.collect(Collectors.toCollection(ArrayList::new));
    return elements.stream();
  }

  private static void checkCount(long count) {
    if (count > MAX_ELEMENTS) {
      throw new IllegalStateException(
          "a @Locked method returned a stream or iterator with more than %s elements, one per 2 KiB of heap, which cannot be read under the lock: consume it in the method, or set leasehold.streams=lazy to return it unread"
              .formatted(MAX_ELEMENTS));
    }
  }
}
