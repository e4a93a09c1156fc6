package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Named;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.dao.OptimisticLockingFailureException;
import shop.Billing.Customer;

/** A joined method, and work under a lock by hand, in a session that has entities. */
class CallersSessionTest extends BillingFixture {
  @Override
  String[] properties() {
    return new String[0];
  }

  private void byHand(Runnable work) {
    new ManualLock(app).around(work);
  }

  /** The work is no argument, which would lead to the test's entities. */
  private void joined(Runnable work) {
    Scopes.BODY.set(work);
    try {
      scopes.unfencedWith(1L);
    } finally {
      Scopes.BODY.remove();
    }
  }

  Stream<Named<Consumer<Runnable>>> locks() {
    return Stream.of(
        Named.of("a joined method", this::joined),
        Named.of("by hand", this::byHand),
        Named.of("by hand around a method", work -> byHand(() -> joined(work))));
  }

  private void chargeElsewhere() {
    otherHost.execute("update customer set charged = charged + 1 where id = 1");
  }

  private long charged() {
    return stored("select charged from customer where id = 1");
  }

  @ParameterizedTest
  @MethodSource("locks")
  void anEntityOfTheTransactionIsRefreshed(Consumer<Runnable> lock) {
    scopes.inTransaction(() -> {
      Customer customer = customer();
      chargeElsewhere();
      lock.accept(() -> customer.charged++);
    });

    assertThat(charged()).isEqualTo(2);
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void anEntityOfTheRequestIsRefreshedForALockByHand() throws Throwable {
    shop.request(() -> {
      customer();
      chargeElsewhere();
      byHand(() -> joined(() -> customer().charged++));
    });

    assertThat(charged()).isEqualTo(2);
  }

  @ParameterizedTest
  @MethodSource("locks")
  void aChangeOnBothSidesFailsAndFreesTheLock(Consumer<Runnable> lock) throws Exception {
    assertThatThrownBy(() ->
            scopes.inTransaction(() -> {
              customer().charged++;
              chargeElsewhere();
              lock.accept(() -> {});
            }))
        .isInstanceOf(OptimisticLockingFailureException.class);

    assertThat(charged()).isEqualTo(1);
    assertThat(App.isHeld("a")).isFalse();
  }

  @ParameterizedTest
  @MethodSource("locks")
  void theCallersOwnChangeIsSaved(Consumer<Runnable> lock) {
    scopes.inTransaction(() -> {
      customer().charged++;
      lock.accept(() -> customer().charged++);
    });

    assertThat(charged()).isEqualTo(2);
  }

  @ParameterizedTest
  @MethodSource("locks")
  void theCallerGetsItsFilteredCollectionBack(Consumer<Runnable> lock) {
    scopes.inTransaction(() -> {
      Customer customer = customerWithDueInvoices();

      lock.accept(() -> customer.charged++);

      assertThat(customer.invoices).hasSize(1);
    });
  }

  @ParameterizedTest
  @MethodSource("locks")
  void theCallerMayStreamItsEntities(Consumer<Runnable> lock) {
    scopes.inTransaction(() -> {
      try (Stream<Billing.Invoice> invoices =
          entities.createQuery("from invoice", Billing.Invoice.class).getResultStream()) {
        invoices.forEach(invoice -> lock.accept(() -> invoice.cents++));
      }
    });

    assertThat(stored("select sum(cents) from invoice")).isEqualTo(1003);
  }

  @Test
  void eachJoinedCallSeesAllMembers() {
    List<Integer> sizes = new ArrayList<>();

    scopes.inTransaction(() -> {
      Customer customer = customerWithDueInvoices();
      for (long id = 4; id < 6; id++) {
        Billing.Invoice invoice = newInvoice(id);
        joined(() -> {
          sizes.add(customer().invoices.size());
          entities.persist(invoice);
          customer().invoices.add(invoice);
        });
      }
      sizes.add(customer.invoices.size());
    });

    assertThat(sizes).containsExactly(3, 4, 3);
    assertThat(stored("select count(*) from invoice")).isEqualTo(5);
  }

  @Test
  void aLockByHandRejectsTheUseOfAFilteredCollection() {
    assertThatIllegalStateException()
        .isThrownBy(() ->
            scopes.inTransaction(() -> {
              Customer customer = customerWithDueInvoices();
              byHand(() -> customer.invoices.forEach(invoice -> invoice.cents = 0));
            }))
        .withMessageContainingAll("the lock \"a\"", "query the members under the lock");

    assertThat(stored("select sum(cents) from invoice")).isEqualTo(1000);
  }

  @Test
  void aLockByHandAcceptsAQueryThatIsRepeated() {
    scopes.inTransaction(() -> {
      customerWithDueInvoices();
      byHand(() -> customerWithDueInvoices().invoices.forEach(invoice -> invoice.cents = 0));
    });

    assertThat(stored("select sum(cents) from invoice")).isEqualTo(900);
  }

  @Test
  void aLockByHandAcceptsAFilterThatHidesNothing() {
    otherHost.execute("update invoice set due = true");

    scopes.inTransaction(() -> {
      Customer customer = customerWithDueInvoices();
      byHand(() -> assertThat(customer.invoices).hasSize(3));
    });
  }

  Stream<Named<Runnable>> changes() {
    return Stream.of(
        Named.of("a column", () -> customer().charged++),
        Named.of("an embedded value", () -> customer().address.city += "!"),
        Named.of("a collection", () -> customer().phones.add("c")),
        Named.of("a new collection", () -> customer().phones = new ArrayList<>()),
        Named.of("a new entity", () -> entities.persist(newInvoice(nextId++))),
        Named.of("a removal", () -> entities.remove(invoice(nextId++ % 3 + 1))),
        Named.of("a bulk update", () -> update("update rate set cents = 1")));
  }

  private long nextId = 10;

  @ParameterizedTest
  @MethodSource("changes")
  void onlyAChangeOfTheSectionKeepsALockByHand(Runnable change) {
    ManualLock lock = new ManualLock(app);

    assertThat(lock.isKeptAfter(change)).isTrue();
    reset();
    assertThat(lock.isKeptAfter(change, change)).isTrue();
    reset();
    assertThat(lock.isKeptAfter(change, () -> collectionsOf(entities.find(Customer.class, 2L))))
        .isFalse();
  }

  @Test
  void aFlushedChangeKeepsALockByHand() {
    Runnable change =
        () -> {
          customer().charged++;
          entities.flush();
        };

    assertThat(new ManualLock(app).isKeptAfter(change)).isTrue();
  }
}
