package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.hibernate.Hibernate;
import org.junit.jupiter.api.Test;
import shop.Billing.Invoice;
import shop.Billing.Visit;

/** With {@code leasehold.verify=fail}, a call is rejected if its data may be out of date. */
class DoubtfulDataTest extends BillingFixture {
  @Override
  String[] properties() {
    return new String[] {"leasehold.verify=fail"};
  }

  private void assertRejected(Object argument, String reason) {
    assertThatThrownBy(() -> scopes.fencedWith(argument))
        .isInstanceOf(IllegalStateException.class)
        .hasMessageContainingAll(reason, "pass the ID");
  }

  @Test
  void aDetachedArgumentIsRejected() throws Throwable {
    Invoice detached = invoice(1);

    assertRejected(detached, "detached");
    assertRejected(List.of(detached), "detached");
    assertRejected(new Invoice[] {detached}, "detached");
    assertRejected(Map.of(1, detached), "detached");
    assertRejected(Optional.of(detached), "detached");
    shop.request(
        () -> {
          invoice(1);
          assertRejected(detached, "detached");
        });
  }

  @Test
  void newAndManagedArgumentsPass() throws Throwable {
    Invoice reference = entities.getReference(Invoice.class, 2L);

    shop.request(
        () -> {
          scopes.fencedWith(Arrays.asList(invoice(1), newInvoice(4), new Visit(), reference, null));
          scopes.fencedWith(null);
          scopes.fencedWith(customer().invoices);

          assertThat(Hibernate.isInitialized(customer().invoices)).isFalse();
        });
  }

  @Test
  void aFilteredCollectionIsRejected() throws Throwable {
    shop.request(() -> assertRejected(customerWithDueInvoices(), "filtered"));
  }

  @Test
  void anEntityThatABulkDeleteHasBypassedIsRejected() throws Throwable {
    shop.request(
        () -> {
          Invoice invoice = invoice(1);
          scopes.inTransaction(() -> update("delete from invoice"));

          assertRejected(invoice, "own writes");
        });
  }

  @Test
  void persistingAndRemovingMembersPasses() throws Throwable {
    shop.request(
        () -> {
          collectionsOf(customer());

          scopes.fenced(() -> entities.persist(newInvoice(4)));
          scopes.fenced(() -> entities.remove(invoice(1)));
          scopes.fenced(() -> customer().charged++);
        });

    assertThat(stored("select sum(charged) from customer")).isEqualTo(1);
  }
}
