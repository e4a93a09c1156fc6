package applications;

import applications.Application.CountingPool;
import applications.JpaLedger.Account;
import applications.Program.Library;
import applications.Step.Argument;
import applications.Step.Operation;
import applications.Step.Target;
import jakarta.persistence.EntityManagerFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.function.LongConsumer;
import java.util.function.Supplier;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.context.request.ServletWebRequest;

/** Executes a program once, on the tables as they are. */
final class Interpreter {
  private final Program program;
  private final Application application;
  private final Locking locking;
  private final Ledger ledger;
  private final Observer observer;
  private final PlatformTransactionManager transactions;
  private final List<String> results = new ArrayList<>();

  private int iterations = 2;
  private LongConsumer beforeLock = _ -> {};

  /** What the enclosing steps give to a step. */
  private record Scope(long account, boolean isLocked, @Nullable Account argument) {}

  Interpreter(Program program, Application application, Locking locking) {
    this.program = program;
    this.application = application;
    this.locking = locking;
    this.ledger = application.ledger(program.library());
    this.observer = new Observer(program, ledger);
    this.transactions = application.bean(PlatformTransactionManager.class);
  }

  Interpreter withIterations(int iterations) {
    this.iterations = iterations;
    return this;
  }

  /** Sets the action that gets an account's ID just before the program locks it. */
  Interpreter beforeLock(LongConsumer action) {
    this.beforeLock = action;
    return this;
  }

  Run run() {
    CountingPool pool = application.bean(CountingPool.class);
    pool.statements = 0;

    RuntimeException failure = null;
    try {
      inRequest(() -> run(program.steps(), new Scope(Tables.OWN_ACCOUNT, false, null)));
    } catch (RuntimeException e) {
      failure = e;
    }
    return new Run(results, failure, application.tables().rows(), pool.statements, observer);
  }

  private void inRequest(Runnable controller) {
    if (program.library() != Library.JPA_WITH_OPEN_IN_VIEW) {
      controller.run();
      return;
    }

    var request = new ServletWebRequest(new MockHttpServletRequest());
    var interceptor = new OpenEntityManagerInViewInterceptor();
    interceptor.setEntityManagerFactory(application.bean(EntityManagerFactory.class));

    interceptor.preHandle(request);
    try {
      controller.run();
    } finally {
      interceptor.afterCompletion(request, null);
    }
  }

  private void run(List<Step> steps, Scope scope) {
    for (Step step : steps) {
      switch (step) {
        case Step.Work work -> work(work, scope);
        case Step.Fence _ -> fence(scope);
        case Step.OtherCommit _ -> commitElsewhere();
        case Step.Transaction transaction -> transaction(transaction, scope);
        case Step.Lock lock -> lock(lock, scope);
        case Step.Loop loop -> loop(loop);
      }
    }
  }

  private void work(Step.Work work, Scope scope) {
    Operation operation = work.operation();
    boolean savesArgument = operation == Operation.SAVE_ARGUMENT;
    if (savesArgument && scope.argument() == null) {
      return;
    }

    long account =
        savesArgument || work.target() == Target.OWN ? scope.account() : Tables.SHARED_ACCOUNT;
    Supplier<Object> action =
        () ->
            savesArgument
                ? ((JpaLedger) ledger).save(scope.argument())
                : ledger.perform(operation, account, results.size());

    CountingPool pool = application.bean(CountingPool.class);
    long earlierStatements = pool.statements;
    boolean hadUsedTable = observer.hasUsedTable();

    observer.noteWork(operation, account, scope.isLocked());
    Object result =
        operation.needsTransaction()
            ? new TransactionTemplate(transactions).execute(_ -> action.get())
            : action.get();
    results.add(operation + " " + account + ": " + result);

    if (!hadUsedTable && pool.statements == earlierStatements) {
      observer.noteStillUnused();
    }
  }

  private void fence(Scope scope) {
    if (scope.isLocked() && TransactionSynchronizationManager.isActualTransactionActive()) {
      observer.noteFence(scope.account());
      locking.fence(scope.account());
    }
  }

  private void commitElsewhere() {
    boolean hasCommitted = application.tables().tryChangeSharedAccount(results.size());

    results.add(hasCommitted ? "the other connection commits" : "the other connection is blocked");
    if (hasCommitted) {
      observer.noteOtherCommit();
    }
  }

  private void transaction(Step.Transaction step, Scope scope) {
    TransactionTemplate template = new TransactionTemplate(transactions);
    template.setPropagationBehavior(step.propagation().value());
    template.setIsolationLevel(step.isolation().value());

    template.executeWithoutResult(status -> {
      Runnable body = () -> run(step.body(), scope);
      if (status.isNewTransaction()) {
        observer.inNewTransaction(step.isolation(), step.commits(), body);
      } else {
        if (status.hasSavepoint()) {
          observer.noteSavepoint();
        }
        body.run();
      }

      if (!step.commits()) {
        status.setRollbackOnly();
      }
    });
  }

  private void lock(Step.Lock step, Scope scope) {
    long account = scope.account();
    if (step.argument() == Argument.MANAGED) {
      observer.noteWork(Operation.READ, account, scope.isLocked());
    }
    Account entity =
        step.argument() == Argument.ONLY_ID
            ? null
            : ((JpaLedger) ledger).load(step.argument(), account);
    beforeLock.accept(account);

    Runnable body = () -> run(step.body(), new Scope(account, true, entity));
    locking.lock(step.style(), account, entity, observer.noteLock(step, account, body));
  }

  private void loop(Step.Loop step) {
    long end = Tables.LOOP_ACCOUNTS + iterations;
    if (step.loadsAllFirst()) {
      LongStream.range(Tables.LOOP_ACCOUNTS, end)
          .forEach(account -> observer.noteWork(Operation.READ, account, false));
      ledger.loadAll(Tables.LOOP_ACCOUNTS, end);
    }

    for (long account = Tables.LOOP_ACCOUNTS; account < end; account++) {
      run(step.body(), new Scope(account, false, null));
    }
  }
}
