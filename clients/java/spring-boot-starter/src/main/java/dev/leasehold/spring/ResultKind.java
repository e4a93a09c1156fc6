package dev.leasehold.spring;

import java.lang.reflect.Method;
import java.lang.reflect.RecordComponent;
import java.util.Arrays;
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

/** When the work of a {@link Locked} method ends. Optional libraries appear only by name. */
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

  /** Throws an {@link IllegalArgumentException} if a lock cannot cover the method's work. */
  static ResultKind of(Method method) {
    if (KotlinDetector.isSuspendingFunction(method)) {
      require("kotlinx.coroutines.reactor.MonoKt", "kotlinx-coroutines-reactor", method);
      require("kotlin.reflect.full.KClasses", "kotlin-reflect", method);
      rejectDeferred(suspendedResult(method));
      return SUSPEND;
    }
    ResolvableType result = ResolvableType.forMethodReturnType(method);
    Class<?> type = method.getReturnType();
    ResultKind kind =
        switch (type.getName()) {
          case MONO_CLASS -> MONO;
          case FLUX_CLASS, PUBLISHER_CLASS -> FLUX;
          default ->
              type == CompletableFuture.class || type == CompletionStage.class ? FUTURE : VALUE;
        };
    if (kind.isReactive()) {
      require(FLUX_CLASS, "reactor-core", method);
    }
    boolean isCovered = kind != VALUE || Sequences.isSequence(type);
    rejectDeferred(isCovered ? result.getGeneric(0) : result);
    return kind;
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

  private static ResolvableType suspendedResult(Method method) {
    return ResolvableType.forMethodParameter(method, method.getParameterCount() - 1).getGeneric(0);
  }

  private static void require(String className, String library, Method method) {
    if (!ClassUtils.isPresent(className, method.getDeclaringClass().getClassLoader())) {
      throw new IllegalArgumentException("it needs the dependency " + library);
    }
  }

  private static void rejectDeferred(ResolvableType result) {
    rejectDeferred(result, LAZY, MAX_NESTING);
  }

  /** Also looks into records and containers, such as {@code ResponseEntity<Flux<T>>}. */
  private static void rejectDeferred(ResolvableType result, Set<Class<?>> lazy, int depth) {
    Class<?> type = result.toClass();
    if (isDeferred(type) || lazy.contains(type)) {
      throw deferred(type);
    }
    if (depth == 0 || type == Class.class || result.equals(ResolvableType.NONE)) {
      return;
    }
    rejectDeferred(result.getComponentType(), lazy, depth - 1);
    Arrays.stream(result.getGenerics()).forEach(inner -> rejectDeferred(inner, lazy, depth - 1));
    if (type.isRecord()) {
      for (RecordComponent part : type.getRecordComponents()) {
        // A function in a record is more often a callback than the method's work.
        rejectDeferred(ResolvableType.forType(part.getGenericType()), Set.of(), depth - 1);
      }
    }
  }

  static boolean isDeferred(Class<?> type) {
    return IS_DEFERRED.computeIfAbsent(
        type,
        it ->
            hasDeferredSupertype(it)
                || (it != Object.class
                    && ReactiveAdapterRegistry.getSharedInstance().getAdapter(it) != null));
  }

  private static boolean hasDeferredSupertype(@Nullable Class<?> type) {
    return type != null
        && (DEFERRED.contains(type.getName())
            || hasDeferredSupertype(type.getSuperclass())
            || Arrays.stream(type.getInterfaces()).anyMatch(ResultKind::hasDeferredSupertype));
  }

  static IllegalArgumentException deferred(Class<?> type) {
    return new IllegalArgumentException(
        ("the work of its %s goes on after it returns: finish the work in the method; or return a"
                + " CompletableFuture, a Mono or a Flux of plain values; or replace @Locked with"
                + " Leasehold.withLock or withLockAsync around the work")
            .formatted(type.getSimpleName()));
  }
}
