package dev.leasehold.spring;

import dev.leasehold.LeaseholdException;
import dev.leasehold.spring.Turn.Gate;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.reactivestreams.Publisher;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.StaticMethodMatcherPointcutAdvisor;
import org.springframework.core.KotlinDetector;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.reactive.TransactionContext;
import org.springframework.transaction.reactive.TransactionSynchronization;
import org.springframework.transaction.reactive.TransactionSynchronizationManager;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;
import reactor.util.context.ContextView;

/**
 * Ties reactive transactions to locks, as {@link TransactionGuard} does for blocking ones. A {@code
 * ReactiveSection} has the locks of one subscription to a locked method, and releases them when
 * their last user has left. This class is an advisor, which runs inside a {@code @Transactional}
 * method.
 *
 * <p>There are two cases. A transaction around locked methods ({@code Enclosing}) keeps their locks
 * until it completes. A transaction inside locked methods ({@code Commit}) keeps them during its
 * commit. Both fail before the commit if a lock was lost.
 */
@SuppressWarnings("serial") // a proxy that takes locks is never serialized
final class ReactiveTransactions extends StaticMethodMatcherPointcutAdvisor {
  private ReactiveTransactions() {
    setAdvice((MethodInterceptor) ReactiveTransactions::invoke);
  }

  /** Adds the advisor to a bean that has transactions. */
  static void addTo(Advised proxy) {
    List<Advisor> advisors = List.of(proxy.getAdvisors());
    if (advisors.stream().anyMatch(advisor -> advisor.getAdvice() instanceof TransactionInterceptor)
        && advisors.stream().noneMatch(ReactiveTransactions.class::isInstance)) {
      proxy.addAdvisor(new ReactiveTransactions());
    }
  }

  @Override
  public boolean matches(Method method, Class<?> targetClass) {
    return Publisher.class.isAssignableFrom(method.getReturnType())
        || KotlinDetector.isSuspendingFunction(method);
  }

  private static @Nullable Object invoke(MethodInvocation call) throws Throwable {
    Object result = call.proceed();
    Class<?> declared = call.getMethod().getReturnType();
    if (result instanceof Mono<?> mono && declared.isAssignableFrom(Mono.class)) {
      return Mono.deferContextual(context -> guardCommit(context, mono));
    }
    if (result instanceof Flux<?> flux && declared.isAssignableFrom(Flux.class)) {
      return Flux.deferContextual(context -> guardCommit(context, flux));
    }
    return result;
  }

  private static <T> T guardCommit(ContextView context, T work) {
    List<ReactiveSection> sections = ReactiveSection.of(context);
    if (!sections.isEmpty()) {
      register(context, new Commit(sections));
    }
    return work;
  }

  /** Returns the subscriber's transaction, if there is one. */
  static @Nullable Enclosing enclosing(ContextView context) {
    TransactionContext transaction = transaction(context);
    if (transaction == null) {
      return null;
    }

    synchronized (transaction) {
      TransactionSynchronizationManager manager =
          new TransactionSynchronizationManager(transaction);
      for (TransactionSynchronization each : manager.getSynchronizations()) {
        if (each instanceof Enclosing known) {
          return known;
        }
      }
      Enclosing enclosing = new Enclosing();
      manager.registerSynchronization(enclosing);
      return enclosing;
    }
  }

  private static void register(ContextView context, TransactionSynchronization callbacks) {
    TransactionContext transaction = transaction(context);
    if (transaction != null) {
      synchronized (transaction) {
        new TransactionSynchronizationManager(transaction).registerSynchronization(callbacks);
      }
    }
  }

  private static @Nullable TransactionContext transaction(ContextView context) {
    return context
        .<TransactionContext>getOrEmpty(TransactionContext.class)
        .filter(
            manager -> manager.isActualTransactionActive() && manager.getSynchronizations() != null)
        .orElse(null);
  }

  /** A transaction around {@link Locked} methods. */
  @SuppressWarnings("FutureReturnValueIgnored") // a release does not fail
  static final class Enclosing implements TransactionSynchronization {
    private final Map<String, Gate> gates = new ConcurrentHashMap<>();
    private final Map<String, ReactiveSection> sectionsByLock = new ConcurrentHashMap<>();
    private final Queue<ReactiveSection> sections = new ConcurrentLinkedQueue<>();
    private final CompletableFuture<Boolean> completed = new CompletableFuture<>();

    /** Returns where this transaction's parallel calls for one lock take turns. */
    Gate gate(String name) {
      return gates.computeIfAbsent(name, key -> new Gate());
    }

    /** Returns the section through which this transaction has the lock. */
    @Nullable ReactiveSection sectionHolding(String name) {
      return sectionsByLock.get(name);
    }

    /** Keeps the section's locks until this transaction completes. The caller has retained them. */
    void keep(ReactiveSection section, List<String> names) {
      sections.add(section);
      names.forEach(name -> sectionsByLock.putIfAbsent(name, section));
      completed.thenRun(section::releaseLocks);
    }

    boolean isComplete() {
      return completed.isDone();
    }

    @Override
    public Mono<Void> beforeCommit(boolean readOnly) {
      return Mono.fromRunnable(() -> sections.forEach(ReactiveSection::check));
    }

    @Override
    public Mono<Void> afterCompletion(int status) {
      return Mono.fromRunnable(() -> completed.complete(true));
    }
  }

  /**
   * A transaction inside {@link Locked} methods. A cancellation cannot stop its commit, so it keeps
   * their locks until that is over.
   */
  private static final class Commit implements TransactionSynchronization {
    private final List<ReactiveSection> sections;
    private final List<ReactiveSection> retained = new ArrayList<>();

    Commit(List<ReactiveSection> sections) {
      this.sections = sections;
    }

    @Override
    public Mono<Void> beforeCommit(boolean readOnly) {
      return Mono.fromRunnable(() -> sections.forEach(this::retain));
    }

    private void retain(ReactiveSection section) {
      if (!section.retainLocks()) {
        throw new LeaseholdException("the @Locked method around this transaction has ended");
      }
      retained.add(section);
      section.check();
    }

    @Override
    public Mono<Void> afterCompletion(int status) {
      return Mono.fromRunnable(() -> {
        retained.forEach(ReactiveSection::releaseLocks);
        retained.clear();
      });
    }
  }
}
