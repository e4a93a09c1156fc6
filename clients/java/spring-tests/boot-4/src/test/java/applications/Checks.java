package applications;

import dev.leasehold.Hold;
import java.util.List;
import java.util.Optional;
import java.util.function.Predicate;
import java.util.stream.Stream;
import shop.App;

/** Judges one program, which locks as {@code subject} does. */
record Checks(Program program, Application application, Locking subject) {
  sealed interface Verdict {
    record Passed() implements Verdict {}

    /** The program does not meet the check's premise. */
    record Inapplicable() implements Verdict {}

    record Excused(Limit limit) implements Verdict {}

    record Failed(String evidence) implements Verdict {}
  }

  /**
   * If no other writer has changed what the program read before a lock, it has the results and rows
   * of its control, and its statements grow linearly with a loop.
   */
  Verdict noHarm() {
    Run control = onNewRows(new ControlLocking(application)).run();
    Run run = onNewRows(subject).run();

    boolean isSame =
        run.results().equals(control.results())
            && run.hasFailed() == control.hasFailed()
            && run.rows().equals(control.rows());
    if (isSame) {
      return program.hasLoop() && !run.hasFailed() ? linearGrowth() : new Verdict.Passed();
    }
    if (run.observer().hadOutdatedData) {
      return new Verdict.Inapplicable();
    }

    return excuseOrFail(
        run,
        limit -> limit.excusesHarm(run, control),
        "got     %s%ncontrol %s".formatted(describe(run, control), describe(control, run)));
  }

  private static String describe(Run run, Run other) {
    List<Tables.Row> rows = run.rows().stream().filter(row -> !other.rows().contains(row)).toList();
    return "%s %s %s".formatted(run.results(), rows, run.reason());
  }

  private Verdict linearGrowth() {
    List<Long> counts = Stream.of(3, 5, 7).map(this::addedStatements).toList();

    return counts.get(2) - counts.get(1) <= counts.get(1) - counts.get(0)
        ? new Verdict.Passed()
        : new Verdict.Failed("the statements added to 3, 5 and 7 iterations are " + counts);
  }

  /** The program's own statements may grow faster, as when each iteration pays more invoices. */
  private long addedStatements(int iterations) {
    Run control = onNewRows(new ControlLocking(application)).withIterations(iterations).run();
    return onNewRows(subject).withIterations(iterations).run().statements() - control.statements();
  }

  /**
   * If an earlier holder commits just before the first grant, the account's rows are those of the
   * two running in turn, or the program fails and keeps that holder's update.
   */
  Verdict noLostUpdate() {
    EarlierHolder holder = new EarlierHolder();
    Run run = onNewRows(subject).beforeLock(holder::commitOnce).run();
    long account = holder.account;
    if (!holder.hasCommitted || run.observer().writtenWithoutLock.contains(account)) {
      return new Verdict.Inapplicable();
    }

    Interpreter second = onNewRows(subject);
    commitAsHolder(account);
    Run inTurn = second.run();

    List<Tables.Row> rows = run.rowsOf(account);
    boolean isRight =
        run.hasFailed() || inTurn.hasFailed()
            ? rows.getFirst().balance() >= Tables.EARLIER_DEPOSIT
            : rows.equals(inTurn.rowsOf(account));
    if (isRight) {
      return new Verdict.Passed();
    }

    return excuseOrFail(
        run,
        Limit::excusesLostUpdate,
        "got     %s %s%nin turn %s".formatted(rows, run.reason(), inTurn.rowsOf(account)));
  }

  private final class EarlierHolder {
    long account;
    boolean hasCommitted;

    void commitOnce(long locked) {
      if (account == 0) {
        account = locked;
        hasCommitted = commitAsHolder(locked);
      }
    }
  }

  private boolean commitAsHolder(long account) {
    try (Hold hold = App.OTHER_HOST.acquire(Locking.nameOf(account))) {
      return application.tables().tryChangeAsHolder(hold, account);
    } catch (InterruptedException e) {
      throw new AssertionError(e);
    }
  }

  private Interpreter onNewRows(Locking locking) {
    application.tables().reset(program.wasFencedBefore());
    return new Interpreter(program, application, locking);
  }

  private static Verdict excuseOrFail(Run run, Predicate<Limit> excuses, String evidence) {
    Optional<Limit> limit = run.observer().limits.stream().filter(excuses).findFirst();
    return limit.isPresent() ? new Verdict.Excused(limit.get()) : new Verdict.Failed(evidence);
  }
}
