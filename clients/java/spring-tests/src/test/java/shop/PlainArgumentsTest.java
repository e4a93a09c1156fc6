package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.OptimisticLockingFailureException;
import shop.Billing.Customer;
import shop.Billing.Invoice;
import shop.Billing.Memo;
import shop.Billing.Visit;

/** A method that is given no entity sees the stored members, and its caller keeps its own. */
class PlainArgumentsTest extends BillingFixture {
  private record Form(Object content) {}

  @Test
  void idsAndDataArePlain() throws Throwable {
    shop.request(() -> {
      customerWithDueInvoices();
      List<Object> cycle = new ArrayList<>();
      cycle.add(new Form(cycle));
      Object nested = new Form(List.of(new Form(Map.of("a", new Form(Optional.of(1))))));

      for (Object argument :
          List.of(UUID.randomUUID(), Duration.ZERO, new long[] {1}, nested, cycle, new Visit())) {
        fencedWith(argument, () -> assertThat(customer().invoices).hasSize(3));
      }
    });

    assertThat(app.warnings()).allMatch(warning -> warning.contains("has loaded all members"));
  }

  @Test
  void aWrappedEntityKeepsItsFilter() throws Throwable {
    shop.request(() -> {
      Customer customer = customerWithDueInvoices();

      for (Object argument :
          List.of(
              customer.invoices,
              new Form(List.of(customer)),
              new AtomicReference<>(customer),
              Stream.of(customer))) {
        fencedById(() -> assertThat(customer().invoices).hasSize(3));
        fencedWith(argument, () -> assertThat(customer.invoices).hasSize(1));
      }
    });
  }

  @Test
  void aRepeatedFetchJoinHasTheCurrentResult() throws Throwable {
    shop.request(() -> {
      otherHost.execute("update invoice set due = true");
      customerWithDueInvoices();
      otherHost.execute("update invoice set due = false where id = 1");

      fencedById(() -> assertIds(customerWithDueInvoices().invoices, 2L, 3L));
    });
  }

  @Test
  void theCallerKeepsItsFilterAndSeesTheChanges() throws Throwable {
    shop.request(() -> {
      List<Invoice> due = customerWithDueInvoices().invoices;

      fencedById(() -> {
        Invoice added = newInvoice(4);
        entities.persist(added);
        customer().invoices.add(added);
      });
      assertIds(due, 3L, 4L);

      fencedById(() -> {
        customer().invoices.remove(invoice(3));
        entities.remove(invoice(3));
      });
      assertIds(due, 4L);
      assertThat(customer().invoices).isSameAs(due);
    });

    assertThat(stored("select sum(id) from invoice")).isEqualTo(1 + 2 + 4);
  }

  @Test
  void aCollectionStaysFilteredInMemory() throws Throwable {
    shop.request(() -> {
      Customer customer = customer();
      scopes.inTransaction(() -> customer.invoices.removeIf(invoice -> !invoice.due));

      fencedById(() -> assertIds(customer().invoices, 1L, 2L, 3L));
      fencedWith(customer, () -> assertIds(customer.invoices, 3L));
    });
  }

  @Test
  void theCallerKeepsAnAssignedCollection() throws Throwable {
    shop.request(() -> {
      customer().invoices = query("from invoice where due", Invoice.class);

      fencedById(() -> assertIds(customer().invoices, 1L, 2L, 3L));
      scopes.inTransaction(() -> {});

      assertIds(customer().invoices, 3L);
    });
  }

  @Test
  void aCallerCanRemoveEachDeletedMember() throws Throwable {
    shop.request(() -> {
      List<Integer> sizes = new ArrayList<>();

      for (Iterator<Invoice> all = customer().invoices.iterator(); all.hasNext(); ) {
        long id = all.next().id;
        fencedById(() -> {
          sizes.add(customer().invoices.size());
          update("delete from invoice where id = " + id);
        });
        all.remove();
      }

      assertThat(sizes).containsExactly(3, 2, 1);
    });
  }

  @Test
  void anUnflushedMemberIsSeenAndSavedOnce() throws Throwable {
    shop.request(() -> {
      query("from customer c join fetch c.memos m where m.id = 1", Customer.class);
      customer().memos.add(new Memo());
      otherHost.execute("insert into memo (id, priority, customer_id) values (9, 0, 1)");

      fencedById(() -> assertIds(customer().memos, 0L, 1L, 2L, 9L));
      scopes.inTransaction(() -> {});

      assertIds(customer().memos, 0L, 1L);
    });

    assertThat(stored("select count(*) from memo where customer_id = 1")).isEqualTo(4);
  }

  @Test
  void anUnflushedValueConflictsWithAnotherWriter() throws Throwable {
    shop.request(() -> {
      addPhoneAfterUnrelatedQuery();
      otherHost.execute("update customer_phones set phones = 'x'");

      assertThatThrownBy(() -> fencedById(() -> {}))
          .isInstanceOf(OptimisticLockingFailureException.class);
    });
  }

  @Test
  void anUnflushedValueIsSavedWithoutAnotherWriter() throws Throwable {
    shop.request(() -> {
      addPhoneAfterUnrelatedQuery();

      fencedById(() -> {});
      fencedById(() -> customer().phones.add("d"));

      assertThat(customer().phones).containsExactly("a", "b", "c", "d");
    });

    assertThat(stored("select count(*) from customer_phones")).isEqualTo(4);
  }

  private void addPhoneAfterUnrelatedQuery() {
    query("from customer c join fetch c.phones", Customer.class);
    query("select count(*) from customer c join c.phones p where p = 'a'", Long.class);
    customer().phones.add("c");
  }

  @Test
  void aReturnedCollectionCanBeReadButNotChanged() throws Throwable {
    shop.request(() -> {
      customerWithDueInvoices();
      AtomicReference<List<Invoice>> result = new AtomicReference<>();

      fencedById(() -> result.set(customer().invoices));
      fencedById(() -> {});
      assertIds(result.get(), 3L);

      result.get().clear();
      assertThatThrownBy(() -> fencedById(() -> {}))
          .isInstanceOf(OptimisticLockingFailureException.class);
    });
  }

  @Test
  void theCallerKeepsItsFilterAfterARollback() throws Throwable {
    shop.request(() -> {
      Customer customer = customerWithDueInvoices();
      Runnable failing =
          () -> {
            customer().invoices.remove(0);
            throw new ArithmeticException();
          };

      assertThatThrownBy(() -> fencedById(failing)).isInstanceOf(ArithmeticException.class);

      assertIds(customer.invoices, 3L);
    });
  }

  @Test
  void aFailedRemovalOfTheOwnerKeepsItsException() throws Throwable {
    shop.request(() -> {
      query("from customer c join fetch c.memos m where m.id = 1", Customer.class);

      // The customer's invoices still refer to it.
      assertThatThrownBy(() -> fencedById(() -> entities.remove(customer())))
          .isInstanceOf(DataIntegrityViolationException.class);
    });
  }

  private static void assertIds(List<?> members, Long... ids) {
    assertThat(members).extracting("id", Long.class).containsExactlyInAnyOrder(ids);
  }
}
