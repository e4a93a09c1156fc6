package shop;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.stream.Stream;
import org.hibernate.Hibernate;
import org.junit.jupiter.api.Test;
import shop.Billing.Customer;
import shop.Billing.Rate;
import shop.Billing.Seat;
import shop.Billing.Visit;

/** Only an entity that an argument leads to keeps what the request has filtered or written. */
class EntityArgumentsTest extends BillingFixture {
  @Test
  void anUnrelatedEntityHidesNoNewMember() throws Throwable {
    Customer detached = currentUser();

    shop.request(() -> {
      Customer customer = customerWithDueInvoices();
      List<Object> arguments =
          List.of(
              currentUser(),
              currentUser().invoices,
              detached,
              entities.getReference(Visit.class, 7L),
              query("from seat", Seat.class),
              query("from rate", Rate.class),
              profile());
      otherHost.execute("insert into invoice (id, cents, due, customer_id) values (9, 1, true, 1)");

      for (Object argument : arguments) {
        fencedWith(argument, () -> assertThat(customerWithDueInvoices().invoices).hasSize(2));
      }

      assertThat(customer.invoices).hasSize(1);
      assertThat(Hibernate.isInitialized(currentUser().clubs)).isFalse();
    });

    assertThat(app.warnings()).noneMatch(text -> text.contains("its argument"));
  }

  @Test
  void anUnrelatedEntityHidesNoDeletionOrReference() throws Throwable {
    shop.request(() -> {
      invoice(1);
      fencedById(() -> update("delete from invoice where id = 2"));
      fencedById(() -> update("delete from card"));
      otherHost.execute("delete from invoice where id = 1");
      otherHost.execute("insert into card (id, customer_id) values (9, 1)");

      fencedWith(
          currentUser(),
          () -> {
            assertThat(invoice(1)).isNull();
            assertThat(customer().card).isNotNull();
          });
    });
  }

  @Test
  void anUnrelatedEntityKeepsNoComputedColumn() throws Throwable {
    shop.request(() -> {
      String discounted = "select id, cents - 10 as cents, due, customer_id from invoice";
      entities.createNativeQuery(discounted, Billing.Invoice.class).getResultList();

      fencedWith(query("from rate", Rate.class), () -> invoice(1).cents++);
    });

    assertThat(stored("select cents from invoice where id = 1")).isEqualTo(501);
  }

  @Test
  void proxiesAndLoadedAssociationsKeepTheFilter() throws Throwable {
    shop.request(() -> {
      Customer proxy = entities.getReference(Customer.class, 1L);
      Customer customer = (Customer) Hibernate.unproxy(customerWithDueInvoices());
      // Both customers are members of one club.
      Hibernate.initialize(currentUser().clubs);

      for (Object argument : List.of(proxy, invoice(3), newInvoice(4), currentUser())) {
        fencedWith(argument, () -> assertThat(customer.invoices).hasSize(1));
      }
    });
  }

  @Test
  void aTransientFieldKeepsTheFilter() throws Throwable {
    shop.request(() -> {
      Customer customer = customerWithDueInvoices();

      for (Customer argument : List.of(currentUser(), new Customer())) {
        argument.selection = List.of(customer);
        fencedWith(argument, () -> assertThat(customer.invoices).hasSize(1));
      }
    });
  }

  @Test
  void anOpaqueTransientFieldHidesNoNewMember() throws Throwable {
    shop.request(() -> {
      customerWithDueInvoices();
      currentUser().selection = Stream.empty();
      otherHost.execute("insert into invoice (id, cents, due, customer_id) values (9, 1, true, 1)");

      fencedWith(currentUser(), () -> assertThat(customerWithDueInvoices().invoices).hasSize(2));
    });
  }

  @Test
  void theWarningNamesTheArgument() throws Throwable {
    shop.request(() -> {
      Customer customer = customerWithDueInvoices();

      scopes.fencedWithBoth(currentUser(), customer);
      scopes.fencedWithBoth(Stream.of(customer), currentUser());
    });

    assertThat(app.warnings())
        .satisfiesExactly(
            text -> assertThat(text).contains("Object second", "Customer.invoices"),
            text -> assertThat(text).contains("Object first", "Customer.invoices"));
  }

  private Customer currentUser() {
    return entities.find(Customer.class, 2L);
  }
}
