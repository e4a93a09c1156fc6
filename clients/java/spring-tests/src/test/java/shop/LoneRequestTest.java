package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Without another writer, a request has the same outcome with the fence on and off. */
class LoneRequestTest extends RequestShapes {
  private record Outcome(String response, List<String> callbacks, List<String> rows) {}

  /** The fence shows these requests their own writes, which their entities otherwise lack. */
  private static final Set<String> CORRECTED =
      Set.of(
          "values that the database chooses or rounds",
          "a loop that updates in bulk",
          "a loop that runs native SQL",
          "a loop that runs plain JDBC",
          "a loop that moves in a new transaction",
          "a loop that uses a new transaction");

  @TestFactory
  Stream<DynamicTest> theFenceChangesNothing() {
    return shapes().stream()
        .filter(shape -> !CORRECTED.contains(shape.name()))
        .map(shape -> dynamicTest(shape.name(), () -> compare(shape)));
  }

  private void compare(Shape shape) throws Throwable {
    Outcome unfenced = run(scopes::unfenced, shape.controller());
    Outcome fenced = run(scopes::fenced, shape.controller());

    assertThat(fenced).as(shape.name()).isEqualTo(unfenced);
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
