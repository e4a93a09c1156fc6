package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.lang.reflect.RecordComponent;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.util.ClassUtils;
import org.springframework.util.ConcurrentReferenceHashMap;

/**
 * Says when the work of a {@link Locked} method ends, and so when its lock may be released. This
 * follows from the method's return type.
 *
 * <p>A type is <em>deferred</em> if its work goes on, or begins, after the method has returned.
 * Types of optional libraries are compared by name, so that this class loads without them.
 */
enum ResultKind {
  /** At its return. */
  VALUE,
  /** When its future completes. */
  FUTURE,
  /** When its publisher terminates. */
  MONO,
  FLUX,
  /** When its coroutine completes. */
  SUSPEND;

  private static final String MONO_CLASS = "reactor.core.publisher.Mono";
  private static final String FLUX_CLASS = "reactor.core.publisher.Flux";
  private static final String PUBLISHER_CLASS = "org.reactivestreams.Publisher";

  /** The types whose work goes on, or begins, after they are returned. */
  private static final Set<String> DEFERRED =
      Set.of(
          "java.util.concurrent.CompletionStage",
          "java.util.concurrent.Flow$Publisher",
          "java.util.concurrent.Future",
          "java.util.stream.BaseStream",
          "kotlin.sequences.Sequence",
          "kotlinx.coroutines.Job",
          "kotlinx.coroutines.flow.Flow",
          PUBLISHER_CLASS,
          "org.springframework.web.context.request.async.DeferredResult",
          "org.springframework.web.context.request.async.WebAsyncTask",
          "org.springframework.web.servlet.mvc.method.annotation.ResponseBodyEmitter",
          "org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody");

  /** Also deferred, but a class that merely implements one of them is a value. */
  private static final Set<Class<?>> LAZY = Set.of(Callable.class, Runnable.class, Supplier.class);

  private static final int MAX_NESTING = 4;
  private static final Map<Class<?>, Boolean> IS_DEFERRED = new ConcurrentReferenceHashMap<>();

  static ResultKind of(Method method) {
    if (KotlinDetector.isSuspendingFunction(method)) {
      return SUSPEND;
    }

    Class<?> type = method.getReturnType();
    return switch (type.getName()) {
      case MONO_CLASS -> MONO;
      case FLUX_CLASS, PUBLISHER_CLASS -> FLUX;
      default -> type == CompletableFuture.class || type == CompletionStage.class ? FUTURE : VALUE;
    };
  }

  /** Returns the types in the method's result whose work goes on after the lock is released. */
  static List<Class<?>> uncoveredTypes(Method method) {
    ResultKind kind = of(method);
    ResolvableType result = ResolvableType.forMethodReturnType(method);
    if (kind == SUSPEND) {
      result = suspendedResult(method);
    } else if (kind != VALUE || Sequences.isSequence(method.getReturnType())) {
      // The lock covers the outer future, publisher or sequence, so only its elements matter.
      result = result.getGeneric(0);
    }

    return deferredTypes(result, LAZY, MAX_NESTING);
  }

  /** Throws an {@link IllegalArgumentException} if a library for this kind is missing. */
  void requireLibraries(Method method) {
    if (this == SUSPEND) {
      require("kotlinx.coroutines.reactor.MonoKt", "kotlinx-coroutines-reactor", method);
      require("kotlin.reflect.full.KClasses", "kotlin-reflect", method);
    } else if (isReactive()) {
      require(FLUX_CLASS, "reactor-core", method);
    }
  }

  /** Returns the kind of a value whose method declares a wider type. */
  static ResultKind ofValue(@Nullable Object value) {
    for (Class<?> it = value == null ? null : value.getClass();
        it != null;
        it = it.getSuperclass()) {
      if (it.getName().equals(MONO_CLASS) || it.getName().equals(FLUX_CLASS)) {
        return it.getName().equals(MONO_CLASS) ? MONO : FLUX;
      }
    }
    return VALUE;
  }

  /** Returns the interface through which a value would run later. Spring MVC runs any callable. */
  static Optional<Class<?>> taskTypeOf(Object value) {
    if (isDeferred(value.getClass())) {
      return Optional.empty(); // some publishers are callables too
    }
    if (value instanceof Callable) {
      return Optional.of(Callable.class);
    }
    return isUnnamed(value.getClass())
        ? LAZY.stream().filter(type -> type.isInstance(value)).findAny()
        : Optional.empty();
  }

  /** Returns whether this is the class of a lambda, or an anonymous one. */
  static boolean isUnnamed(Class<?> type) {
    return type.isSynthetic() || type.isAnonymousClass();
  }

  boolean isReactive() {
    return this == MONO || this == FLUX || this == SUSPEND;
  }

  /** Returns whether the method can be skipped without inventing a result. */
  boolean mayBeEmpty(Method method) {
    return switch (this) {
      case MONO, FLUX -> true;
      case SUSPEND -> suspendedResult(method).toClass().getName().equals("kotlin.Unit");
      case VALUE, FUTURE -> method.getReturnType() == void.class;
    };
  }

  /** Kotlin compiles the result type into a last parameter, of the type {@code Continuation}. */
  private static ResolvableType suspendedResult(Method method) {
    return ResolvableType.forMethodParameter(method, method.getParameterCount() - 1).getGeneric(0);
  }

  private static void require(String className, String library, Method method) {
    if (!ClassUtils.isPresent(className, method.getDeclaringClass().getClassLoader())) {
      throw new IllegalArgumentException("it needs the dependency " + library);
    }
  }

  /** Also looks into records and containers, such as {@code ResponseEntity<Flux<T>>}. */
  private static List<Class<?>> deferredTypes(
      ResolvableType result, Set<Class<?>> lazy, int depth) {
    Class<?> type = result.toClass();
    if (isDeferred(type) || lazy.contains(type)) {
      return List.of(type);
    }
    if (depth == 0 || type == Class.class || result.equals(ResolvableType.NONE)) {
      return List.of();
    }

    List<Class<?>> found =
        new ArrayList<>(deferredTypes(result.getComponentType(), lazy, depth - 1));
    for (ResolvableType inner : result.getGenerics()) {
      found.addAll(deferredTypes(inner, lazy, depth - 1));
    }

    if (type.isRecord()) {
      for (RecordComponent part : type.getRecordComponents()) {
        // A function in a record is more often a callback than the method's work.
        found.addAll(
            deferredTypes(ResolvableType.forType(part.getGenericType()), Set.of(), depth - 1));
      }
    }

    return List.copyOf(found);
  }

  static boolean isDeferred(Class<?> type) {
    return IS_DEFERRED.computeIfAbsent(
        type,
        key ->
            hasDeferredSupertype(key)
                || (key != Object.class
                    && ReactiveAdapterRegistry.getSharedInstance().getAdapter(key) != null));
  }

  private static boolean hasDeferredSupertype(@Nullable Class<?> type) {
    return type != null
        && (DEFERRED.contains(type.getName())
            || hasDeferredSupertype(type.getSuperclass())
            || Arrays.stream(type.getInterfaces()).anyMatch(ResultKind::hasDeferredSupertype));
  }

  static String describeDeferred(Class<?> type) {
    return ("the work of its %s goes on after it returns: finish the work in the method; or return a"
            + " CompletableFuture, a Mono or a Flux of plain values; or replace @Locked with"
            + " Leasehold.withLock or withLockAsync around the work")
        .formatted(type.getSimpleName());
  }
}
