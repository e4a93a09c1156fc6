package applications;

import java.util.List;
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

  List<Tables.Row> rowsOf(long account) {
    return rows.stream().filter(row -> row.account() == account).toList();
  }
}
