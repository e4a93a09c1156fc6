package applications;

import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.core.NestedExceptionUtils;

/**
 * What one execution of a program did. A failure ends it, as an exception ends a request.
 *
 * @param results what its steps have read, in order
 */
record Run(
    List<String> results,
    @Nullable RuntimeException failure,
    List<Tables.Row> rows,
    long statements,
    Observer observer) {
  boolean hasFailed() {
    return failure != null;
  }

  String reason() {
    return failure == null ? "" : NestedExceptionUtils.getMostSpecificCause(failure).toString();
  }

  /** A fence's rejection has the database's error as its cause, so this searches the chain. */
  boolean hasFailedWith(String message) {
    return Stream.<Throwable>iterate(failure, Objects::nonNull, Throwable::getCause)
        .anyMatch(cause -> cause.toString().contains(message));
  }

  List<Tables.Row> rowsOf(long account) {
    return rows.stream().filter(row -> row.account() == account).toList();
  }
}
