package applications;

import applications.Program.Library;
import applications.Program.Server;
import applications.Step.Argument;
import applications.Step.Operation;
import applications.Step.Style;
import applications.Step.Target;
import java.util.ArrayList;
import java.util.List;
import java.util.SplittableRandom;
import java.util.stream.Stream;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;

/** Makes the program of a seed. Each has at least one lock, with random steps around and in it. */
final class Generator {
  private static final int MAX_DEPTH = 3;

  private final SplittableRandom random;
  private final Library library;

  /** Where a step stands. */
  private record Place(int depth, boolean isLocked, boolean isInLoop) {
    Place inside() {
      return new Place(depth + 1, isLocked, isInLoop);
    }
  }

  private Generator(long seed) {
    random = new SplittableRandom(seed);
    library = oneOf(Library.values());
  }

  static Program generate(long seed) {
    Generator generator = new Generator(seed);

    return new Program(
        generator.library,
        generator.oneOf(Server.values()),
        generator.stepsAroundLock(new Place(0, false, false)),
        generator.random.nextBoolean());
  }

  private List<Step> stepsAroundLock(Place place) {
    List<Step> steps = new ArrayList<>(steps(place, 0, 2));

    int choice = place.depth() < MAX_DEPTH - 1 ? random.nextInt(100) : 100;
    if (choice < 30) {
      steps.add(transaction(stepsAroundLock(place.inside())));
    } else if (choice < 40 && !place.isInLoop()) {
      Place inLoop = new Place(place.depth() + 1, place.isLocked(), true);
      steps.add(new Step.Loop(random.nextBoolean(), stepsAroundLock(inLoop)));
    } else {
      steps.add(lock(place));
    }

    steps.addAll(steps(place, 0, 1));
    return steps;
  }

  private List<Step> steps(Place place, int min, int max) {
    return Stream.generate(() -> step(place)).limit(random.nextInt(min, max + 1)).toList();
  }

  private Step step(Place place) {
    int choice = random.nextInt(place.depth() < MAX_DEPTH ? 100 : 82);
    if (choice < 58) {
      return work(place);
    }
    if (choice < 74) {
      return place.isLocked() || random.nextBoolean() ? new Step.OtherCommit() : work(place);
    }
    if (choice < 82) {
      return place.isLocked() ? new Step.Fence() : work(place);
    }
    return choice < 94 ? transaction(steps(place.inside(), 1, 4)) : lock(place);
  }

  private Step work(Place place) {
    // An update is lost by a read before the lock and a write under it, so these are more likely.
    if (random.nextInt(100) < 40) {
      Operation likely =
          place.isLocked()
              ? oneOf(Operation.DEPOSIT, Operation.PAY, Operation.SAVE_ARGUMENT)
              : oneOf(Operation.READ, Operation.READ_FILTERED, Operation.READ_EAGERLY);
      return work(place, likely, Target.OWN);
    }

    return work(
        place, oneOf(Operation.values()), random.nextInt(100) < 30 ? Target.OWN : Target.SHARED);
  }

  private Step work(Place place, Operation operation, Target target) {
    return operation.needsJpa() && !library.isJpa()
        ? work(place)
        : new Step.Work(operation, target);
  }

  private Step transaction(List<Step> body) {
    // JPA has no savepoints.
    Propagation nested = library.isJpa() ? Propagation.REQUIRED : Propagation.NESTED;

    return new Step.Transaction(
        oneOf(Propagation.REQUIRED, Propagation.REQUIRED, Propagation.REQUIRES_NEW, nested),
        oneOf(
            Isolation.DEFAULT,
            Isolation.DEFAULT,
            Isolation.READ_COMMITTED,
            Isolation.REPEATABLE_READ),
        random.nextInt(100) < 85,
        body);
  }

  private Step lock(Place place) {
    Style style = oneOf(Style.values());
    boolean takesEntity = library.isJpa() && style != Style.BLOCK && random.nextBoolean();
    Argument argument =
        takesEntity
            ? oneOf(Argument.MANAGED, Argument.DETACHED, Argument.DETACHED_WITH_INVOICES)
            : Argument.ONLY_ID;

    return new Step.Lock(
        style, argument, steps(new Place(place.depth() + 1, true, place.isInLoop()), 1, 4));
  }

  @SafeVarargs
  private <T> T oneOf(T... choices) {
    return choices[random.nextInt(choices.length)];
  }
}
