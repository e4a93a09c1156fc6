package dev.leasehold.spring;

import dev.leasehold.Hold;
import dev.leasehold.spring.Turn.Gate;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import kotlin.Unit;
import kotlin.coroutines.AbstractCoroutineContextElement;
import kotlin.coroutines.Continuation;
import kotlin.coroutines.CoroutineContext;
import kotlinx.coroutines.Job;
import kotlinx.coroutines.ThreadContextElement;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.ProxyMethodInvocation;

/**
 * Makes {@link CurrentLock} follow a coroutine from thread to thread, and keeps the locks until the
 * coroutine has completed: a cancelled one runs on to its next suspension.
 *
 * <p>It is an element of the coroutine's context. Kotlin calls {@code updateThreadContext} whenever
 * the coroutine resumes on a thread, and {@code restoreThreadContext} when it leaves that thread.
 */
final class CoroutineHolds extends AbstractCoroutineContextElement
    implements ThreadContextElement<Runnable> {
  private static final CoroutineContext.Key<CoroutineHolds> KEY = new CoroutineContext.Key<>() {};

  private final List<Hold> holds;

  /** By lock name: where parallel calls that re-enter the lock take turns. See {@code Turn}. */
  private final Map<String, Gate> gates;

  /** Null until the coroutine has started. One that is cancelled before then never runs. */
  private volatile @Nullable Job job;

  private CoroutineHolds(List<Hold> holds, Map<String, Gate> gates) {
    super(KEY);
    this.holds = holds;
    this.gates = gates;
  }

  /** Returns a copy of the call. Spring takes the coroutine's context from its last argument. */
  static MethodInvocation attach(
      ProxyMethodInvocation call, List<Hold> holds, ReactiveSection section) {
    CoroutineHolds element = new CoroutineHolds(holds, section.currentGates());
    section.releaseThrough(element::whenComplete);
    @Nullable Object[] arguments = call.getArguments().clone();
    int last = arguments.length - 1;
    Continuation<?> caller = (Continuation<?>) Objects.requireNonNull(arguments[last]);
    arguments[last] = new WithContext(caller, caller.getContext().plus(element));
    return call.invocableClone(arguments);
  }

  private void whenComplete(Runnable action) {
    Job started = job;
    if (started == null) {
      action.run();
      return;
    }
    started.invokeOnCompletion(cause -> {
      action.run();
      return Unit.INSTANCE;
    });
  }

  @Override
  public Runnable updateThreadContext(CoroutineContext context) {
    if (job == null) {
      job = context.get(Job.Key); // later contexts may be those of its children
    }
    List<Hold> outerHolds = CurrentLock.replace(holds);
    Map<String, Gate> outerGates = Turn.replaceGates(gates);
    return () -> {
      CurrentLock.replace(outerHolds);
      Turn.replaceGates(outerGates);
    };
  }

  @Override
  public void restoreThreadContext(CoroutineContext context, Runnable restore) {
    restore.run();
  }

  private record WithContext(Continuation<?> caller, CoroutineContext context)
      implements Continuation<Object> {
    @Override
    public CoroutineContext getContext() {
      return context;
    }

    @Override
    public void resumeWith(Object result) {
      caller.resumeWith(result);
    }
  }
}
