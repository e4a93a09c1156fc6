package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.OffsetDateTime;
import org.junit.jupiter.api.Test;
import org.springframework.dao.OptimisticLockingFailureException;
import shop.Billing.Card;
import shop.Billing.Customer;
import shop.Billing.Invoice;
import shop.Billing.Visit;

/** A column that the request may have written itself takes the stored value too. */
class OwnWriteTest extends BillingFixture {
  @Test
  void aBulkUpdateOfAnotherRowLosesNoUpdate() throws Throwable {
    shop.request(() -> {
      Invoice invoice = invoice(1);
      fencedById(() -> update("update invoice set cents = 0 where id = 2"));
      otherHost.execute("update invoice set cents = cents - 5 where id = 1");

      fencedWith(invoice, () -> invoice.cents--);
    });

    assertThat(stored("select cents from invoice where id = 1")).isEqualTo(494);
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aControllerCanRepeatItsBulkUpdateInMemory() throws Throwable {
    shop.request(() -> {
      markDueInBulkAndInMemory();

      fencedById(() -> assertThat(invoice(1).due).isTrue());
    });

    assertThat(stored("select count(*) from invoice where due")).isEqualTo(3);
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aMethodCanUndoARepeatedBulkUpdate() throws Throwable {
    shop.request(() -> {
      markDueInBulkAndInMemory();

      fencedById(() -> invoice(1).due = false);
    });

    assertThat(stored("select count(*) from invoice where due")).isEqualTo(2);
  }

  private void markDueInBulkAndInMemory() {
    Invoice invoice = invoice(1);
    fencedById(() -> update("update invoice set due = true"));
    invoice.due = true;
  }

  @Test
  void twoDebitsWithOneResultConflict() throws Throwable {
    shop.request(() -> {
      Invoice invoice = invoice(1);
      fencedById(() -> update("update invoice set cents = 0 where id = 2"));
      invoice.cents--;
      otherHost.execute("update invoice set cents = cents - 1 where id = 1");

      assertThatThrownBy(() -> fencedById(() -> {}))
          .isInstanceOf(OptimisticLockingFailureException.class);
    });
  }

  @Test
  void twoPostponementsWithOneResultConflict() throws Throwable {
    OffsetDateTime planned = OffsetDateTime.parse("2026-01-01T10:00:00Z");
    otherHost.update("insert into visit (id, began) values (1, ?)", planned);

    shop.request(() -> {
      Visit visit = entities.find(Visit.class, 1L);
      fencedById(() -> update("update visit set began = null where id = 2"));
      visit.began = visit.began.plusDays(1);
      otherHost.update("update visit set began = ?", planned.plusDays(1));

      assertThatThrownBy(() -> fencedById(() -> {}))
          .isInstanceOf(OptimisticLockingFailureException.class);
    });
  }

  @Test
  void anUnflushedDebitBesideABulkUpdateIsSaved() throws Throwable {
    shop.request(() -> {
      Invoice invoice = invoice(1);
      fencedById(() -> update("update invoice set cents = 0 where id = 2"));
      invoice.cents--;

      fencedById(() -> {});
    });

    assertThat(stored("select cents from invoice where id = 1")).isEqualTo(499);
  }

  @Test
  void aCallbackDerivesFieldsButResetsNoDefault() throws Throwable {
    shop.request(() -> {
      Customer customer = customer();
      customer.shipping = 0;
      customer.cachedSummary = "nothing charged";
      scopes.inTransaction(() -> update("update customer set charged = 300"));

      fencedById(() -> {
        assertThat(customer().shipping).isZero();
        assertThat(customer().credit).isEqualTo(700);
        assertThat(customer().cachedSummary).isNull();
      });
    });
  }

  @Test
  void onlyTheCallerSeesAComputedColumn() throws Throwable {
    shop.request(() -> {
      String discounted = "select id, cents - 10 as cents, due, customer_id from invoice";
      entities.createNativeQuery(discounted, Invoice.class).getResultList();

      fencedById(() -> invoice(2).cents += invoice(1).cents);
      scopes.inTransaction(() -> {});

      assertThat(customer().invoices).extracting("cents").containsExactly(490L, 900L, 90L);
    });

    assertThat(stored("select sum(cents) from invoice")).isEqualTo(1500);
  }

  @Test
  void aBulkDeleteHidesNoInverseReference() throws Throwable {
    shop.request(() -> {
      customer();
      fencedById(() -> update("delete from card"));
      otherHost.execute("insert into card (id, customer_id) values (9, 1)");

      fencedById(() -> assertThat(customer().card.id).isEqualTo(9));
    });
  }

  @Test
  void aReferenceThatTheRequestHasSetCanVanish() throws Throwable {
    shop.request(() -> {
      Card card = new Card();
      card.customer = customer();
      fencedById(() -> {
        entities.persist(card);
        customer().card = card;
      });
      otherHost.execute("delete from card");

      fencedById(() -> assertThat(customer().card).isNull());
    });
  }
}
