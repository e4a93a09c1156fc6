package applications;

import applications.Step.Argument;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Predicate;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;

/** Removes and simplifies the steps of a failing program for as long as it still fails. */
final class Shrinker {
  private Shrinker() {}

  static Program shrink(Program program, Predicate<Program> fails) {
    Program shortest = program;

    while (true) {
      Optional<Program> shorter =
          simplifications(shortest.steps()).map(program::withSteps).filter(fails).findFirst();
      if (shorter.isEmpty()) {
        return shortest;
      }
      shortest = shorter.get();
    }
  }

  private static Stream<List<Step>> simplifications(List<Step> steps) {
    return IntStream.range(0, steps.size())
        .boxed()
        .flatMap(index ->
            replacements(steps.get(index)).map(replacement -> replace(steps, index, replacement)));
  }

  private static Stream<List<Step>> replacements(Step step) {
    if (!(step instanceof Step.Block block)) {
      return Stream.of(List.of());
    }

    Stream<Step> simpler =
        Stream.concat(
            simplifications(block.body()).map(block::withBody),
            withDefaults(block).filter(other -> !other.equals(block)));
    return Stream.concat(Stream.of(List.of(), block.body()), simpler.map(List::of));
  }

  private static Stream<Step> withDefaults(Step.Block block) {
    return switch (block) {
      case Step.Transaction(var propagation, var isolation, var commits, var body) ->
          Stream.of(
              new Step.Transaction(Propagation.REQUIRED, isolation, commits, body),
              new Step.Transaction(propagation, Isolation.DEFAULT, commits, body),
              new Step.Transaction(propagation, isolation, true, body));
      case Step.Lock lock -> Stream.of(new Step.Lock(lock.style(), Argument.ONLY_ID, lock.body()));
      case Step.Loop loop -> Stream.of(new Step.Loop(false, loop.body()));
    };
  }

  private static List<Step> replace(List<Step> steps, int index, List<Step> replacement) {
    List<Step> result = new ArrayList<>(steps);
    result.remove(index);
    result.addAll(index, replacement);
    return result;
  }
}
