package dev.leasehold.spring;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import org.jspecify.annotations.Nullable;
import org.reactivestreams.Subscription;
import reactor.core.CoreSubscriber;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Operators;
import reactor.core.scheduler.Schedulers;
import reactor.util.context.Context;

/**
 * Counts the running tasks that a reactive method has given to Reactor's schedulers, directly or
 * through another such task. A cancellation cannot stop one that blocks.
 */
final class ScheduledTasks {
  /** The owner of the tasks that this thread schedules. */
  private static final ScopedValue<@Nullable ScheduledTasks> CURRENT = ScopedValue.newInstance();

  static {
    Schedulers.onScheduleHook(ScheduledTasks.class.getName(), ScheduledTasks::decorate);
  }

  /** The tasks of the locked method around this one, which include these. */
  private final @Nullable ScheduledTasks outer;

  /** It has one more until {@link #whenIdle}. */
  private final AtomicInteger running = new AtomicInteger(1);

  private final CompletableFuture<Boolean> idle = new CompletableFuture<>();

  ScheduledTasks(@Nullable ScheduledTasks outer) {
    this.outer = outer;
  }

  /** Runs a step of the method, whose tasks then count. */
  void own(Runnable step) {
    runAs(this, step);
  }

  /** Counts the tasks that a request causes, but not those of the subscriber's own operators. */
  Flux<Object> separateFromSubscriber(Flux<Object> method) {
    return method.transform(Operators.<Object, Object>lift((_, actual) -> new Boundary(actual)));
  }

  /** Runs the action as soon as no task is running. Call it only once. */
  void whenIdle(Runnable action) {
    var _ = idle.thenRun(action);
    leave();
  }

  private static Runnable decorate(Runnable task) {
    ScheduledTasks owner = CURRENT.isBound() ? CURRENT.get() : null;
    return owner == null ? task : () -> owner.count(() -> owner.own(task));
  }

  private void count(Runnable task) {
    running.incrementAndGet();
    try {
      if (outer == null) {
        task.run();
      } else {
        outer.count(task);
      }
    } finally {
      leave();
    }
  }

  private void leave() {
    if (running.decrementAndGet() == 0) {
      idle.complete(true);
    }
  }

  private static void runAs(@Nullable ScheduledTasks owner, Runnable step) {
    ScopedValue.where(CURRENT, owner).run(step);
  }

  private final class Boundary implements CoreSubscriber<Object> {
    private final CoreSubscriber<Object> subscriber;

    Boundary(CoreSubscriber<Object> subscriber) {
      this.subscriber = subscriber;
    }

    @Override
    public Context currentContext() {
      return subscriber.currentContext();
    }

    @Override
    public void onSubscribe(Subscription subscription) {
      subscriber.onSubscribe(
          new Subscription() {
            @Override
            public void request(long count) {
              own(() -> subscription.request(count));
            }

            @Override
            public void cancel() {
              subscription.cancel();
            }
          });
    }

    @Override
    public void onNext(Object element) {
      runAs(outer, () -> subscriber.onNext(element));
    }

    @Override
    public void onError(Throwable failure) {
      runAs(outer, () -> subscriber.onError(failure));
    }

    @Override
    public void onComplete() {
      runAs(outer, subscriber::onComplete);
    }
  }
}
