package applications;

import static org.assertj.core.api.Assertions.assertThat;

import applications.Checks.Verdict;
import applications.Program.Library;
import applications.Program.Server;
import applications.Step.Argument;
import applications.Step.Operation;
import applications.Step.Style;
import applications.Step.Target;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.EnumMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;

/** Random programs meet the {@link Checks}, but for the exceptions in {@link Limit}. */
@Tag("servers")
class GeneratedApplicationsTest {
  private static final int DEFAULT_PROGRAMS = 400;
  private static final int LONG_PROGRAMS = Integer.getInteger("programs", 20_000);

  /** Shrinking is slow, so a search ends after this many different faults. */
  private static final int MAX_FAULTS = Integer.getInteger("faults", 5);

  private static final Map<String, Function<Checks, Verdict>> CHECKS =
      new TreeMap<>(Map.of("no harm", Checks::noHarm, "no lost update", Checks::noLostUpdate));

  private static final Map<Server, Application> WITH_JPA = new EnumMap<>(Server.class);
  private static final Map<Server, Application> WITHOUT_JPA = new EnumMap<>(Server.class);

  @BeforeAll
  static void start() throws Exception {
    for (Server server : Server.values()) {
      Tables tables = new Tables(server);
      WITH_JPA.put(server, Application.start(tables, /* hasJpa= */ true));
      WITHOUT_JPA.put(server, Application.start(tables, /* hasJpa= */ false));
    }
  }

  @AfterAll
  static void stop() {
    WITH_JPA.values().forEach(application -> application.app().close());
    WITHOUT_JPA.values().forEach(application -> application.app().close());
    WITH_JPA.values().forEach(application -> application.tables().close());
  }

  @Test
  void programsOfFixedSeedsMeetBothChecks() {
    search(0, DEFAULT_PROGRAMS);
  }

  @Test
  @Tag("long")
  @Timeout(value = 1, unit = TimeUnit.HOURS)
  void programsOfNewSeedsMeetBothChecks() {
    String seed = System.getenv("LEASEHOLD_SEED");

    search(
        seed == null ? ThreadLocalRandom.current().nextLong(1L << 40) : Long.parseLong(seed),
        LONG_PROGRAMS);
  }

  private static void search(long firstSeed, int programs) {
    Map<String, Integer> verdicts = new TreeMap<>();
    Map<Program, String> faults = new LinkedHashMap<>();

    for (long seed = firstSeed; seed < firstSeed + programs && faults.size() < MAX_FAULTS; seed++) {
      Program program = Generator.generate(seed);

      for (var check : CHECKS.entrySet()) {
        Function<Program, Verdict> judge =
            candidate -> check.getValue().apply(checks(candidate, StarterLocking::new));
        Verdict verdict = judge.apply(program);
        verdicts.merge(check.getKey() + ": " + nameOf(verdict), 1, Integer::sum);

        if (verdict instanceof Verdict.Failed) {
          Program shortest = Shrinker.shrink(program, fails(judge));
          faults.putIfAbsent(shortest, describe(seed, check.getKey(), shortest, judge));
        }
      }
    }

    System.out.printf("programs from seed %d on:%n", firstSeed);
    verdicts.forEach((verdict, count) -> System.out.printf("%7d %s%n", count, verdict));
    assertThat(faults).withFailMessage(() -> String.join("\n", faults.values())).isEmpty();

    // A check must not pass because it applies to few programs, or excuses most.
    for (String check : CHECKS.keySet()) {
      assertThat(verdicts.getOrDefault(check + ": Passed", 0))
          .as(check)
          .isGreaterThanOrEqualTo(programs / 2);
    }
  }

  private static Checks checks(Program program, Function<Application, Locking> subject) {
    Application application =
        (program.library().isJpa() ? WITH_JPA : WITHOUT_JPA).get(program.server());
    return new Checks(program, application, subject.apply(application));
  }

  private static Predicate<Program> fails(Function<Program, Verdict> judge) {
    return program -> judge.apply(program) instanceof Verdict.Failed;
  }

  private static String nameOf(Verdict verdict) {
    return verdict instanceof Verdict.Excused(Limit limit)
        ? limit.name()
        : verdict.getClass().getSimpleName();
  }

  private static String describe(
      long seed, String check, Program shortest, Function<Program, Verdict> judge) {
    String evidence =
        judge.apply(shortest) instanceof Verdict.Failed(String text) ? text : "it passed this time";

    return """
    Seed %d fails the check "%s". Its shortest program uses %s%s
    Replay: LEASEHOLD_SEED=%1$d mvn test -Dquick -Plong -Dprograms=1 \
    -Dtest=GeneratedApplicationsTest -Dsurefire.failIfNoSpecifiedTests=false
    """
        .formatted(seed, check, shortest, evidence);
  }

  @Test
  void theManualListsEachException() throws Exception {
    String manual = Files.readString(Path.of("../../../../docs/clients/spring.md"));

    String section = manual.split("\n## Exceptions to the guarantees\n")[1].split("\n## ")[0];
    List<String> names =
        Pattern.compile("(?m)^- \\*\\*(.*?)\\.\\*\\*")
            .matcher(section)
            .results()
            .map(item -> item.group(1).toUpperCase(Locale.ROOT).replaceAll("\\W", "_"))
            .toList();

    assertThat(names).isEqualTo(Stream.of(Limit.values()).map(Limit::name).toList());
  }

  @Test
  void aLockThatTakesASnapshotFailsAndIsShrunk() {
    Step commit = new Step.OtherCommit();
    Step read = new Step.Work(Operation.READ, Target.SHARED);
    Step other = new Step.Work(Operation.BULK_UPDATE, Target.OWN);
    Program program = onMariadb(Library.JDBC, other, locked(other, commit, other, read), read);
    Function<Program, Verdict> judge =
        candidate -> checks(candidate, application -> new Querying(application, 0)).noHarm();

    assertThat(judge.apply(program)).isInstanceOf(Verdict.Failed.class);
    assertThat(Shrinker.shrink(program, fails(judge)).steps())
        .containsExactly(locked(commit, read));
  }

  @Test
  void aLockWhoseQueriesGrowFails() {
    Program program = onMariadb(Library.JDBC, new Step.Loop(false, List.of(locked())));

    assertThat(checks(program, application -> new Querying(application, 1)).noHarm())
        .isInstanceOf(Verdict.Failed.class);
    assertThat(checks(program, application -> new Querying(application, 0)).noHarm())
        .isInstanceOf(Verdict.Passed.class);
  }

  @Test
  void aLockThatRefreshesNothingLosesAnUpdate() {
    Program program =
        onMariadb(
            Library.JPA_WITH_OPEN_IN_VIEW,
            new Step.Work(Operation.READ, Target.OWN),
            locked(new Step.Work(Operation.DEPOSIT, Target.OWN)));

    assertThat(checks(program, ControlLocking::new).noLostUpdate())
        .isInstanceOf(Verdict.Failed.class);
    assertThat(checks(program, StarterLocking::new).noLostUpdate())
        .isInstanceOf(Verdict.Passed.class);
  }

  @Test
  void aFenceIsExcusedOnlyIfItsSnapshotLacksAnInnerFence() {
    Step read = new Step.Work(Operation.READ, Target.SHARED);
    Step fence = new Step.Fence();
    Step inner = newTransaction(fence);
    Program readsBefore = onMariadb(Library.JDBC, locked(read, inner, fence));
    Program readsAfter = onMariadb(Library.JDBC, locked(inner, read, fence));

    assertThat(checks(readsBefore, StarterLocking::new).noHarm())
        .isEqualTo(new Verdict.Excused(Limit.READ_BEFORE_AN_INNER_FENCE));
    assertThat(checks(readsAfter, StarterLocking::new).noHarm()).isEqualTo(new Verdict.Passed());
  }

  @Test
  void anInnerCommitExcusesOnlyASessionThatHasItsAccount() {
    Step read = new Step.Work(Operation.READ, Target.OWN);
    Function<Target, Verdict> afterDepositTo =
        target -> {
          Step inner = newTransaction(new Step.Work(Operation.DEPOSIT, target));
          Program program = onMariadb(Library.JPA, newTransaction(read, inner, locked(read)));
          return checks(program, Skipping::new).noHarm();
        };

    assertThat(afterDepositTo.apply(Target.OWN)).isInstanceOf(Verdict.Inapplicable.class);
    assertThat(afterDepositTo.apply(Target.SHARED)).isInstanceOf(Verdict.Failed.class);
  }

  private static Step newTransaction(Step... body) {
    return new Step.Transaction(
        Propagation.REQUIRES_NEW, Isolation.READ_COMMITTED, /* commits= */ true, List.of(body));
  }

  private static Program onMariadb(Library library, Step... steps) {
    return new Program(library, Server.MARIADB, List.of(steps), /* wasFencedBefore= */ true);
  }

  private static Step locked(Step... body) {
    return new Step.Lock(Style.TRANSACTIONAL_METHOD, Argument.ONLY_ID, List.of(body));
  }

  /** A faulty lock, which never runs its work. */
  private static final class Skipping extends ControlLocking {
    Skipping(Application application) {
      super(application);
    }

    @Override
    public void lock(Style style, long account, @Nullable Object entity, Runnable body) {}
  }

  /** A faulty lock, which reads a table once, and {@code growth} times more for each account. */
  private static final class Querying extends ControlLocking {
    private final JdbcTemplate sql;
    private final int growth;

    Querying(Application application, int growth) {
      super(application);
      this.sql = application.bean(JdbcTemplate.class);
      this.growth = growth;
    }

    @Override
    public void lock(Style style, long account, @Nullable Object entity, Runnable body) {
      Runnable afterQueries =
          () -> {
            for (long i = 0; i <= growth * account; i++) {
              sql.queryForList("select * from account");
            }
            body.run();
          };

      super.lock(style, account, entity, afterQueries);
    }
  }
}
