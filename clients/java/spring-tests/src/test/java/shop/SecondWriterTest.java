package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.TestFactory;
import org.springframework.dao.OptimisticLockingFailureException;
import shop.Billing.Club;
import shop.Billing.Customer;

/**
 * At each step of each request, a second writer commits just before the fence of a method that
 * loads by ID. The method must see that write, or fail. A warning is not enough.
 */
@Tag("slow")
class SecondWriterTest extends RequestShapes {
  private record Write(String sql, BooleanSupplier isSeen) {}

  /**
   * Only these requests may fail, since they have an unflushed change to what the writer changes.
   */
  private static final Set<String> CONFLICTING =
      Set.of(
          "every mapping",
          "a modified read-only entity",
          "a collection that is filtered in memory");

  @TestFactory
  List<DynamicTest> aMethodSeesUpdatedRows() {
    return testEachShape(
        new Write("update customer set charged = 77", () -> customer().charged == 77),
        new Write(
            "update customer set city = 'Kyiv'", () -> customer().address.city.equals("Kyiv")),
        new Write("update invoice set cents = 77 where id = 1", () -> invoice(1).cents == 77),
        new Write("update invoice set cents = 77 where id = 3", () -> invoice(3).cents == 77),
        new Write("update invoice set customer_id = 2 where id = 2", () -> !hasInvoice(2)),
        new Write("update profile set points = 77", () -> profile().points == 77),
        new Write(
            "update visit set room = 77",
            () -> customer().visits.stream().anyMatch(visit -> visit.room == 77)),
        new Write(
            "update customer_phones set phones = 'x'", () -> customer().phones.contains("x")));
  }

  @TestFactory
  List<DynamicTest> aMethodSeesInsertedRows() {
    return testEachShape(
        new Write(
            "insert into invoice (id, cents, due, customer_id) values (9, 1, true, 1)",
            () -> hasInvoice(9)),
        new Write(
            "insert into card (id, customer_id) values (9, 2)",
            () -> entities.find(Customer.class, 2L).card != null),
        new Write(
            "insert into customer_clubs (members_id, clubs_id) values (2, 2)",
            () -> clubHasSecondCustomer(2)),
        new Write(
            "insert into customer_quotas (customer_id, quotas_key, quotas) values (1, 'year', 1)",
            () -> customer().quotas.containsKey("year")));
  }

  @TestFactory
  List<DynamicTest> aMethodSeesDeletedRows() {
    return testEachShape(
        new Write("delete from invoice where id = 3", () -> invoice(3) == null && !hasInvoice(3)),
        new Write("delete from card", () -> customer().card == null),
        new Write("delete from visit", () -> customer().visits.isEmpty()),
        new Write(
            "delete from customer_clubs where members_id = 2", () -> !clubHasSecondCustomer(1)),
        new Write("delete from customer_branches", () -> customer().branches.isEmpty()));
  }

  private boolean hasInvoice(long id) {
    return customer().invoices.stream().anyMatch(invoice -> invoice.id == id);
  }

  private boolean clubHasSecondCustomer(long id) {
    return entities.find(Club.class, id).members.stream().anyMatch(member -> member.id == 2);
  }

  private List<DynamicTest> testEachShape(Write... writes) {
    return shapes().stream()
        .map(shape -> dynamicTest(shape.name(), () -> testEachStep(shape, List.of(writes))))
        .toList();
  }

  private void testEachStep(Shape shape, List<Write> writes) throws Throwable {
    AtomicBoolean isComplete = new AtomicBoolean();

    for (int step = 0; !isComplete.get(); step++) {
      int calls = step;
      reset();
      shop.request(() -> {
        isComplete.set(runFirstCalls(shape, calls));
        assertSeenOrRejected(shape, calls, commit(writes));
      });
    }
  }

  /** Stops the controller ahead of any further fenced call. Returns whether it had no more. */
  private boolean runFirstCalls(Shape shape, int calls) {
    AtomicInteger remaining = new AtomicInteger(calls);
    service =
        work -> {
          if (remaining.getAndDecrement() == 0) {
            throw new CancellationException();
          }
          scopes.fenced(work);
        };

    try {
      shape.controller().get();
      return true;
    } catch (CancellationException stopped) {
      return false;
    }
  }

  /** Returns the writes that have found a row. */
  private List<Write> commit(List<Write> writes) {
    List<Write> effective = new ArrayList<>();

    for (Write write : writes) {
      if (otherHost.update(write.sql()) > 0) {
        effective.add(write);
      }
    }
    return effective;
  }

  private void assertSeenOrRejected(Shape shape, int calls, List<Write> writes) {
    Runnable check =
        () -> {
          for (Write write : writes) {
            assertThat(write.isSeen().getAsBoolean())
                .as("%s, after %d calls: %s", shape.name(), calls, write.sql())
                .isTrue();
          }
        };

    try {
      // The second call finds whatever the first one has given back to the controller.
      fencedById(check);
      fencedById(check);
    } catch (OptimisticLockingFailureException conflict) {
      assertThat(shape.name()).as(conflict.getMessage()).isIn(CONFLICTING);
    }
  }
}
