package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.hibernate.Hibernate;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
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
  void anOutdatedDetachedArgumentIsRejected() throws Throwable {
    Invoice detached = invoice(1);
    otherHost.execute("update invoice set cents = 1");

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
  void aDetachedArgumentThatEqualsItsRowsPasses() throws Throwable {
    Customer customer = detachedCustomer();
    otherHost.execute("update rate set cents = 1");

    scopes.fencedWith(customer);
    scopes.unfencedWith(List.of(invoice(1), query("from seat", Billing.Seat.class).getFirst()));
    shop.request(() -> scopes.unfencedWith(customer));

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aDetachedArgumentIgnoresWhatItHasNotLoaded() {
    Customer customer = customer();
    otherHost.batchUpdate("update invoice set cents = 1", "delete from customer_phones");

    scopes.fencedWith(customer);

    assertThat(app.warnings()).isEmpty();
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "update customer set city = 'Rome' where id = 1",
        "update invoice set cents = 1 where id = 2",
        "insert into invoice (id, cents, due, customer_id) values (9, 1, true, 1)",
        "insert into card (id, customer_id) values (9, 1)",
        "update reminder set days = 1",
        "delete from customer_clubs where members_id = 1",
        "update customer_branches set city = 'Oslo' where city = 'Rome'",
        "update customer_phones set phones = case phones when 'a' then 'b' else 'a' end",
        "update customer_quotas set quotas = 6"
      })
  void aDetachedArgumentWithAnOutdatedPartIsRejected(String write) {
    Customer customer = detachedCustomer();
    otherHost.execute(write);

    assertRejected(customer, "detached");
  }

  @Test
  void aNewArgumentMayReferToAnOutdatedEntity() {
    Invoice invoice = newInvoice(4);
    otherHost.execute("update customer set charged = 1");

    scopes.fencedWith(invoice);

    assertThat(app.warnings()).isEmpty();
  }

  private Customer detachedCustomer() {
    return new TransactionTemplate(app.bean(PlatformTransactionManager.class))
        .execute(_ -> {
          collectionsOf(customer());
          return customer();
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
    Invoice changed = invoice(1);
    changed.cents++;
    assertThatThrownBy(() -> scopes.unfencedWith(changed)).hasMessageContaining("detached");

    scopes.unfencedWith(newInvoice(4));
    scopes.lockedWithoutTransaction(() -> scopes.unfencedWith(changed));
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
