package shop;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import shop.Billing.Customer;
import shop.Billing.Invoice;

/** A write to a joined table, which MariaDB and MySQL allow, is the request's own too. */
@Tag("servers")
class OwnWriteOnMariadbTest extends BillingFixture {
  @Override
  Database database() {
    return Database.MARIADB;
  }

  @Test
  void aControllerCanRepeatAJoinedUpdateInMemory() throws Throwable {
    repeatInMemory("update customer c join invoice i on i.customer_id = c.id set i.due = true");
  }

  @Test
  void aJoinedTablesColumnNeedsNoQualifier() throws Throwable {
    repeatInMemory("update customer c, invoice i set due = true where i.customer_id = c.id");
  }

  private void repeatInMemory(String statement) throws Throwable {
    shop.request(() -> {
      Invoice invoice = invoice(1);
      executeFenced(statement);
      invoice.due = true;

      fencedById(() -> assertThat(invoice(1).due).isTrue());
    });

    assertThat(stored("select count(*) from invoice where due")).isEqualTo(3);
    assertThat(app.warnings()).isEmpty();
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "update customer c join invoice i on i.customer_id = c.id set i.due = true",
        "update customer c join invoice i on i.customer_id = c.id set due = true",
        "update customer c join invoice i on i.customer_id = c.id set i.customer_id = null",
        "delete i from customer c join invoice i on i.customer_id = c.id",
        "delete from i using customer c join invoice i on i.customer_id = c.id"
      })
  void aJoinedWriteOfOtherRowsHidesNoMember(String statement) throws Throwable {
    otherHost.execute("insert into invoice (id, cents, due, customer_id) values (8, 1, false, 2)");

    shop.request(() -> {
      Customer customer = customer();
      assertThat(customer.invoices).hasSize(3);
      executeFenced(statement + " where c.id = 2");

      addInvoiceElsewhere(4);
      fencedById(() -> assertThat(customer().invoices).hasSize(4));
      addInvoiceElsewhere(5);
      fencedWith(customer, () -> assertThat(customer.invoices).hasSize(5));
    });

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aJoinedWriteOfOtherRowsHidesNoReference() throws Throwable {
    shop.request(() -> {
      Customer customer = customer();
      executeFenced("delete k from customer c join card k on k.customer_id = c.id");
      otherHost.execute("insert into card (id, customer_id) values (9, 1)");

      fencedWith(customer, () -> assertThat(customer.card).isNotNull());
    });
  }

  @Test
  void aJoinedWriteOfOtherRowsHidesNoDeletion() throws Throwable {
    shop.request(() -> {
      Invoice invoice = invoice(1);
      executeFenced("delete i from customer c join invoice i on i.id = 2");
      otherHost.execute("delete from invoice where id = 1");

      fencedWith(invoice, () -> assertThat(invoice(1)).isNull());
    });
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aControllerCanRepeatAJoinedDeleteInMemory(boolean passesEntity) throws Throwable {
    shop.request(() -> {
      Customer customer = customer();
      assertThat(customer.invoices).hasSize(3);
      executeFenced("delete i from customer c join invoice i on i.customer_id = c.id where i.due");
      customer.invoices.removeIf(invoice -> invoice.due);

      Object argument = passesEntity ? customer : customer.id;
      fencedWith(argument, () -> assertThat(customer().invoices).hasSize(2));
    });

    assertThat(stored("select count(*) from invoice")).isEqualTo(2);
  }

  private void executeFenced(String statement) {
    fencedById(() -> entities.createNativeQuery(statement).executeUpdate());
  }

  private void addInvoiceElsewhere(long id) {
    otherHost.update(
        "insert into invoice (id, cents, due, customer_id) values (?, 1, false, 1)", id);
  }
}
