package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.Leasehold;
import dev.leasehold.LockBusyException;
import dev.leasehold.spring.Turn.Gate;
import io.micrometer.observation.Observation;
import java.util.List;
import java.util.Map;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.reactivestreams.Publisher;
import org.reactivestreams.Subscriber;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.interceptor.ExposeInvocationInterceptor;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;
import reactor.core.publisher.Operators;

/** A call of a reactive {@link Locked} method. Each subscription takes the locks again. */
final class ReactiveCall {
  private interface Work {
    @Nullable Object start(ReactiveSection section) throws Throwable;
  }

  private final Leasehold locks;
  private final LockedMethod method;
  private final List<String> names;

  ReactiveCall(Leasehold locks, LockedMethod method, List<String> names) {
    this.locks = locks;
    this.method = method;
    this.names = names;
  }

  /** Returns a publisher that calls the method once it has the locks. */
  Object intercept(MethodInvocation call) {
    return publisher(method.kind, section -> proceed((ProxyMethodInvocation) call, section));
  }

  /** Returns a publisher that subscribes to {@code result} once it has the locks. */
  Object wrap(ResultKind kind, Object result) {
    return publisher(kind, section -> result);
  }

  private Object publisher(ResultKind kind, Work work) {
    Flux<Object> values =
        Flux.deferContextual(
            context -> {
              ReactiveSection section = new ReactiveSection(names, context);
              Flux<Object> guarded = guard(section, work);
              if (kind != ResultKind.FLUX) {
                return run(section, guarded);
              }
              Backlog backlog = new Backlog(method.ttl);
              return backlog.buffer(run(section, backlog.watch(guarded)));
            });

    // A Mono has its value only after the release, which may still find the lock lost.
    return kind == ResultKind.FLUX ? values : values.singleOrEmpty();
  }

  private static Flux<Object> guard(ReactiveSection section, Work work) {
    return Flux.<Object>from(subscriber -> subscribe(section, work, subscriber))
        .takeUntilOther(Mono.defer(section::loss))
        .contextWrite(section::addTo);
  }

  private Flux<Object> run(ReactiveSection section, Flux<Object> guarded) {
    return Mono.defer(() -> section.acquire(locks, method.options, method.timeout))
        .onErrorResume(LockBusyException.class, this::skipOrFail)
        .flatMapMany(granted -> guarded)
        .onErrorResume(section::fail)
        .concatWith(Mono.defer(section::complete))
        .doFinally(signal -> section.leave()); // after the cancellation has reached the work
  }

  private Mono<Boolean> skipOrFail(LockBusyException busy) {
    return method.skipsIfBusy ? Mono.empty() : Mono.error(busy);
  }

  /** A cancellation cannot stop the code that runs within this call, so the lock outlasts it. */
  private static void subscribe(ReactiveSection section, Work work, Subscriber<Object> subscriber) {
    if (!section.retain()) {
      Operators.complete(subscriber);
      return;
    }

    Map<String, Gate> outer = Turn.replaceGates(section.currentGates());
    try (Observation.Scope scope = section.openObservation()) {
      start(section, work).subscribe(subscriber);
    } finally {
      Turn.replaceGates(outer);
      section.release();
    }
  }

  private static Publisher<?> start(ReactiveSection section, Work work) {
    try {
      section.begin();
      return work.start(section) instanceof Publisher<?> result
          ? result
          : Mono.error(new NullPointerException("the @Locked method returned null"));
    } catch (Throwable failure) {
      return Mono.error(failure);
    }
  }

  private @Nullable Object proceed(ProxyMethodInvocation call, ReactiveSection section)
      throws Throwable {
    List<Hold> holds = section.currentHolds();
    MethodInvocation copy =
        method.kind == ResultKind.SUSPEND
            ? CoroutineHolds.attach(call, holds, section)
            : call.invocableClone();
    List<Hold> outer = CurrentLock.replace(holds);
    try {
      // An aspect further in finds its invocation in a thread-local, and this is another thread.
      return ExposeInvocationInterceptor.INSTANCE.invoke(copy);
    } finally {
      CurrentLock.replace(outer);
    }
  }
}
