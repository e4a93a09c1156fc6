package shop;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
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
    shop.request(
        () -> {
          Invoice invoice = invoice(1);
          fencedById(() -> entities.createNativeQuery(statement).executeUpdate());
          invoice.due = true;

          fencedById(() -> assertThat(invoice(1).due).isTrue());
        });

    assertThat(stored("select count(*) from invoice where due")).isEqualTo(3);
    assertThat(app.warnings()).isEmpty();
  }
}
