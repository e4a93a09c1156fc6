package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.hibernate.Hibernate;
import org.junit.jupiter.api.Test;
import shop.Billing.Customer;
import shop.Billing.Invoice;
import shop.Billing.Visit;
import shop.WebShop.Review;

/** By default, a call is rejected if an argument leads to data that may be out of date. */
class DoubtfulDataTest extends BillingFixture {
  @Override
  String[] properties() {
    return new String[0];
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
    shop.request(() -> {
      invoice(1);
      assertRejected(detached, "detached");
    });
  }

  @Test
  void newAndManagedArgumentsPass() throws Throwable {
    Invoice reference = entities.getReference(Invoice.class, 2L);

    shop.request(() -> {
      scopes.fencedWith(Arrays.asList(invoice(1), newInvoice(4), new Visit(), reference, null));
      scopes.fencedWith(null);
      scopes.fencedWith(customer().invoices);

      assertThat(Hibernate.isInitialized(customer().invoices)).isFalse();
    });
  }

  @Test
  void aDetachedArgumentWithAVersionPasses() {
    otherHost.batchUpdate(
        "delete from review", "insert into review (id, version, stars) values (1, 0, 5)");

    scopes.fencedWith(entities.find(Review.class, 1L));
    scopes.unfencedWith(entities.find(Review.class, 1L));

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void withoutAFenceOnlyAnArgumentFromBeforeTheLockIsRejected() {
    assertThatThrownBy(() -> scopes.unfencedWith(invoice(1))).hasMessageContaining("detached");

    scopes.unfencedWith(newInvoice(4));
    scopes.lockedWithoutTransaction(() -> scopes.unfencedWith(invoice(1)));
  }

  @Test
  void anIdInPlaceOfTheFilteredEntityPasses() throws Throwable {
    shop.request(() -> {
      Customer customer = customerWithDueInvoices();

      scopes.fencedWith(customer.id);
      scopes.unfencedWith(customer.id);

      assertThat(customer.invoices).hasSize(1);
    });
  }

  @Test
  void aMethodWithoutATransactionGivesTheFilteredCollectionBack() throws Throwable {
    shop.request(() -> {
      Customer customer = customerWithDueInvoices();

      scopes.lockedWithoutTransaction(() -> {});

      assertThat(customer.invoices).hasSize(1);
    });
  }

  @Test
  void aComputedColumnIsRejected() throws Throwable {
    String discounted = "select id, cents - 10 as cents, due, customer_id from invoice";

    shop.request(() -> {
      List<?> invoices = entities.createNativeQuery(discounted, Invoice.class).getResultList();

      assertThatThrownBy(() -> scopes.fencedWith(invoices))
          .isInstanceOf(IllegalStateException.class)
          .hasMessageContaining("native query");
    });
  }

  @Test
  void oldDataThatConcernsTheWholeSessionOnlyWarns() throws Throwable {
    shop.request(() -> {
      profile();
      scopes.fencedWith(1L);
    });

    assertThat(app.warnings()).isNotEmpty().allMatch(text -> text.contains("implement equals"));
  }

  @Test
  void aFilteredCollectionIsRejected() throws Throwable {
    shop.request(() -> assertRejected(customerWithDueInvoices(), "filtered"));
  }

  @Test
  void anEntityThatABulkDeleteHasBypassedIsRejected() throws Throwable {
    shop.request(() -> {
      Invoice invoice = invoice(1);
      scopes.inTransaction(() -> update("delete from invoice"));

      assertRejected(invoice, "own writes");
    });
  }

  @Test
  void persistingAndRemovingMembersPasses() throws Throwable {
    shop.request(() -> {
      collectionsOf(customer());

      scopes.fenced(() -> entities.persist(newInvoice(4)));
      scopes.fenced(() -> entities.remove(invoice(1)));
      scopes.fenced(() -> customer().charged++);
    });

    assertThat(stored("select sum(charged) from customer")).isEqualTo(1);
  }
}
