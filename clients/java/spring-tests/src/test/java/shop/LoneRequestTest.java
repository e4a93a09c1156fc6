package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/**
 * Without another writer, a request has the same outcome with and without a fenced lock, except
 * that it sees the columns that it has written.
 */
class LoneRequestTest extends RequestShapes {
  private record Outcome(String response, List<String> callbacks, List<String> rows) {}

  /** The responses of the requests that, without the fence, would miss their own writes. */
  private static final Map<String, String> CORRECTED =
      Map.of(
          "values that the database chooses or rounds",
              "[1.005, 2026-01-01T10:00:00.123456789+02:00, 7, 2.02, 0]",
          "a loop that updates in bulk", "[[503, 403, 103], false]",
          "a loop that runs native SQL", "[[1, 1, 1], false]",
          "a loop that runs plain JDBC", "[[1, 1, 1], false]",
          "a loop that moves in a new transaction", "[[500, 400, 100], false]",
          "a loop that uses a new transaction", "[[501, 401, 101], false]");

  @TestFactory
  Stream<DynamicTest> theFenceChangesNothing() {
    return shapes().stream()
        .filter(shape -> !CORRECTED.containsKey(shape.name()))
        .map(shape -> dynamicTest(shape.name(), () -> compare(shape)));
  }

  private void compare(Shape shape) throws Throwable {
    Outcome unlocked = run(scopes::inTransaction, shape.controller());
    Outcome fenced = run(scopes::fenced, shape.controller());

    assertThat(fenced).as(shape.name()).isEqualTo(unlocked);
  }

  @TestFactory
  Stream<DynamicTest> aRequestSeesItsOwnWrites() {
    return shapes().stream()
        .filter(shape -> CORRECTED.containsKey(shape.name()))
        .map(shape -> dynamicTest(shape.name(), () -> assertCorrected(shape)));
  }

  private void assertCorrected(Shape shape) throws Throwable {
    Outcome fenced = run(scopes::fenced, shape.controller());

    assertThat(fenced.response()).as(shape.name()).isEqualTo(CORRECTED.get(shape.name()));
  }

  private Outcome run(Consumer<Runnable> service, Supplier<Object> controller) throws Throwable {
    this.service = service;
    reset();

    StringBuilder response = new StringBuilder();
    shop.request(() -> response.append(controller.get()));
    return new Outcome(response.toString(), List.copyOf(Billing.CALLBACKS), rows());
  }

  private List<String> rows() {
    List<String> rows = new ArrayList<>();

    for (String table : TABLES) {
      // The generated IDs of visits differ from run to run.
      String columns = table.equals("visit") ? "customer_id, fee, began, room" : "*";
      for (Map<String, Object> row :
          otherHost.queryForList("select " + columns + " from " + table)) {
        rows.add(table + Arrays.deepToString(row.values().toArray()));
      }
    }
    return rows.stream().sorted().toList();
  }
}
