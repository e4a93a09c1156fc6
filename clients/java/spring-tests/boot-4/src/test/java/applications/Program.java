package applications;

import java.util.List;
import java.util.stream.Collectors;

/**
 * A small application: its data access library, its database and its steps.
 *
 * @param wasFencedBefore whether its locks have their rows in the fence's table already
 */
record Program(Library library, Server server, List<Step> steps, boolean wasFencedBefore) {
  enum Library {
    JDBC,
    MYBATIS,
    JPA,
    JPA_WITH_OPEN_IN_VIEW;

    boolean isJpa() {
      return this == JPA || this == JPA_WITH_OPEN_IN_VIEW;
    }
  }

  enum Server {
    POSTGRESQL,
    MARIADB,
    MARIADB_WITH_SNAPSHOT_ISOLATION;

    boolean isMariadb() {
      return this != POSTGRESQL;
    }
  }

  Program withSteps(List<Step> steps) {
    return new Program(library, server, steps, wasFencedBefore);
  }

  boolean hasLoop() {
    return hasLoop(steps);
  }

  private static boolean hasLoop(List<Step> steps) {
    return steps.stream()
        .anyMatch(step ->
            step instanceof Step.Loop
                || (step instanceof Step.Block block && hasLoop(block.body())));
  }

  @Override
  public String toString() {
    return "%s on %s, with %s locks%n%s"
        .formatted(library, server, wasFencedBefore ? "used" : "new", describe(steps));
  }

  private static String describe(List<Step> steps) {
    return steps.stream().map(Program::describe).collect(Collectors.joining("\n")).indent(2);
  }

  private static String describe(Step step) {
    return switch (step) {
      case Step.Block block -> (block.heading() + "\n" + describe(block.body())).stripTrailing();
      case Step.Work(var operation, var target) -> operation + " " + target;
      case Step.Fence _, Step.OtherCommit _ -> step.getClass().getSimpleName();
    };
  }
}
