package applications;

import java.util.List;

/**
 * The exceptions to the checks. The manual's page on Spring has the same list.
 *
 * <p>An exception excuses only a run in which the {@link Observer} has seen its situation. One that
 * is a rejection also needs its error.
 */
enum Limit {
  FENCE_IN_AN_EARLIER_TRANSACTION(Effect.REJECTION, "transaction that began under its lock"),
  JOINED_SNAPSHOT(Effect.REJECTION, "at REPEATABLE READ"),
  CHANGED_DETACHED_ARGUMENT(Effect.REJECTION, "it was given a detached"),
  FILTERED_OR_BULK_UPDATED_SESSION(Effect.OTHER_RESULT),
  SNAPSHOT_AT_THE_FENCE(Effect.OTHER_RESULT),
  READ_BEFORE_AN_INNER_FENCE(Effect.REJECTION, "retry in a new transaction"),

  DETACHED_ARGUMENT_WITHOUT_A_SESSION(Effect.LOST_UPDATE),
  SECOND_TRANSACTION_OF_A_METHOD(Effect.LOST_UPDATE);

  enum Effect {
    REJECTION,
    OTHER_RESULT,
    LOST_UPDATE
  }

  private final Effect effect;
  private final String error;

  Limit(Effect effect) {
    this(effect, "");
  }

  Limit(Effect effect, String error) {
    this.effect = effect;
    this.error = error;
  }

  boolean excusesHarm(Run run, Run control) {
    return switch (effect) {
      case REJECTION -> run.hasFailedWith(error) && agreeSoFar(run.results(), control.results());
      case OTHER_RESULT -> true;
      case LOST_UPDATE -> false;
    };
  }

  boolean excusesLostUpdate() {
    return effect == Effect.LOST_UPDATE;
  }

  private static boolean agreeSoFar(List<String> results, List<String> control) {
    return results.size() <= control.size() && results.equals(control.subList(0, results.size()));
  }
}
