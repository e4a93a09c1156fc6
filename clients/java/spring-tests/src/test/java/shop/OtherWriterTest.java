package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.lang.ref.WeakReference;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.hibernate.SessionFactory;
import org.hibernate.stat.Statistics;
import org.junit.jupiter.api.Test;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import shop.Billing.Card;
import shop.Billing.Club;
import shop.Billing.Customer;
import shop.Billing.Invoice;
import shop.Billing.Profile;
import shop.Billing.Rate;
import shop.Billing.Reminder;
import shop.Billing.Visit;

/** A fenced method sees another writer's changes in each mapping, at a bounded cost. */
class OtherWriterTest extends BillingFixture {
  private void addInvoiceElsewhere() {
    otherHost.execute("insert into invoice (id, cents, due, customer_id) values (9, 1, true, 1)");
  }

  @Test
  void everyMappingIsBroughtUpToDate() throws Throwable {
    shop.request(() -> {
      Customer customer = customer();
      collectionsOf(customer);
      query("from seat", Billing.Seat.class);
      Invoice moved = invoice(1);
      List<Rate> rates = query("from rate", Rate.class);
      otherHost.batchUpdate(
          "update customer set city = 'Lima'",
          "update invoice set customer_id = 2 where id = 1",
          "delete from invoice where id = 2",
          "insert into card (id, customer_id) values (1, 1)",
          "update customer_clubs set clubs_id = 2",
          "update customer_branches set city = 'Graz' where city = 'Rome'",
          "update customer_phones set phones = 'c' where phones = 'a'",
          "update customer_quotas set quotas_key = 'week'",
          "delete from seat where place = 1",
          "update reminder set days = 7",
          "update rate set cents = 30");

      scopes.fenced(() -> {
        assertThat(customer.address.city).isEqualTo("Lima");
        assertThat(moved.customer).isSameAs(entities.find(Customer.class, 2L));
        assertThat(customer.invoices).containsExactly(invoice(3));
        assertThat(customer.card).isNotNull().isSameAs(entities.find(Card.class, 1L));
        assertThat(customer.clubs).containsExactly(entities.find(Club.class, 2L));
        assertThat(entities.find(Club.class, 1L).members).isEmpty();
        assertThat(customer.branches).extracting("city").containsOnly("Graz", "Bern");
        assertThat(customer.phones).containsExactly("c", "b");
        assertThat(customer.quotas).containsOnlyKeys("week");
        assertThat(((Reminder) customer.memos.get(1)).days).isEqualTo(7);
        assertThat(entities.find(Billing.Seat.class, new Billing.Seat.Key(1, 1))).isNull();
        assertThat(rates).extracting("cents").containsOnly(30L);
      });
    });

    assertThat(Billing.CALLBACKS).doesNotContain("updated 1");
    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void valuesWithoutEqualsLoseNoUpdate() throws Throwable {
    Runnable edit =
        () -> {
          Profile profile = profile();
          profile.points++;
          profile.theme.colour += "!";
          profile.settings.colour = profile.settings.colour == null ? "first" : "second";
        };

    shop.request(() -> {
      profile();
      CompletableFuture.runAsync(() -> scopes.fenced(edit)).join();
      scopes.fenced(edit);
    });

    assertThat(profile().points).isEqualTo(2);
    assertThat(profile().theme.colour).isEqualTo("red!!");
    assertThat(profile().settings.colour).isEqualTo("second");
    assertThat(app.warnings()).isNotEmpty().allMatch(text -> text.contains("implement equals"));
  }

  @Test
  void changesToDifferentPropertiesAreBothKept() throws Throwable {
    shop.request(() -> {
      invoice(1).due = true;
      otherHost.execute("update invoice set cents = 7");
      scopes.fenced(() -> {});
    });

    assertThat(stored("select cents from invoice where id = 1 and due")).isEqualTo(7);
  }

  @Test
  void changesToOnePropertyConflict() throws Throwable {
    assertConflict(() -> invoice(1).cents--, "update invoice set cents = cents - 1");
    assertConflict(() -> customer().phones.add("c"), "update customer_phones set phones = 'x'");
  }

  private void assertConflict(Runnable ownChange, String otherChange) throws Throwable {
    shop.request(() -> {
      ownChange.run();
      otherHost.execute(otherChange);

      assertThatThrownBy(() -> scopes.fenced(() -> {}))
          .isInstanceOf(OptimisticLockingFailureException.class);
    });
  }

  @Test
  void aFetchJoinWithoutAFilterGainsMembers() throws Throwable {
    shop.request(() -> {
      query("from customer c join fetch c.invoices where c.id = 1", Customer.class);
      addInvoiceElsewhere();

      scopes.fenced(() -> assertThat(customer().invoices).hasSize(4));
    });

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aFilteredCollectionKeepsItsMembersWithOneWarning() throws Throwable {
    shop.request(() -> {
      Customer customer = customerWithDueInvoices();
      otherHost.execute("update invoice set cents = 7");
      addInvoiceElsewhere();

      scopes.fenced(() -> {});
      scopes.fenced(() -> assertThat(customer.invoices).extracting("cents").containsExactly(7L));
    });

    assertThat(app.warnings()).singleElement().asString().contains("invoices", "filtered");
  }

  @Test
  void unrelatedStatementsOfTheRequestHideNoChange() throws Throwable {
    shop.request(() -> {
      scopes.fenced(() -> entities.createQuery("update invoice set cents = 1").executeUpdate());
      entities.createNativeQuery("select sum(cents) as cents from invoice").getResultList();
      invoice(1);
      entities
          .createNativeQuery(
              "select id, i.cents as cents, due, customer_id from invoice i", Invoice.class)
          .getResultList();
      scopes.fenced(() -> {
        app.bean(JdbcTemplate.class).update("update rate set cents = 1");
        entities.createQuery("update invoice set due = due where cents = 1").executeUpdate();
      });
      otherHost.execute("update invoice set cents = 7");

      scopes.fenced(() -> assertThat(customer().invoices).extracting("cents").containsOnly(7L));
    });

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aNewTransactionHidesNoChangeToAnotherRow() throws Throwable {
    assertNoLostUpdateAfter(() -> invoice(2).cents++);

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aNewTransactionHidesNoChangeToAnotherColumn() throws Throwable {
    assertNoLostUpdateAfter(() -> invoice(1).due = true);

    assertThat(app.warnings()).isEmpty();
  }

  private void assertNoLostUpdateAfter(Runnable ownWrite) throws Throwable {
    shop.request(() -> {
      scopes.fenced(() -> invoice(1).cents++);
      scopes.fenced(() -> inNewTransaction(ownWrite));
      otherHost.execute("update invoice set cents = cents + 1 where id = 1");
      scopes.fenced(() -> invoice(1).cents++);
    });

    assertThat(stored("select cents from invoice where id = 1")).isEqualTo(503);
  }

  @Test
  void aMemberThatTheRequestHasInsertedHidesNoOther() throws Throwable {
    shop.request(() -> {
      Visit visit = new Visit();
      visit.customer = customer();
      visit.room = 7;
      scopes.fenced(() -> {
        entities.persist(visit);
        customer().visits.add(visit);
      });
      otherHost.execute("insert into visit (customer_id) values (1)");

      scopes.fenced(() -> assertThat(customer().visits).hasSize(2));
    });

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void aLoopRunsOneStatementPerCallAndTypeAndWarnsOnce() throws Throwable {
    insertMany("insert into rate (country, tier, cents) values ('se', ?, 0)", 150);

    shop.request(() -> {
      List<Rate> rates = query("from rate where id.country = 'se'", Rate.class);

      long statements =
          countStatements(() -> rates.forEach(rate -> scopes.fenced(() -> rate.cents++)));

      assertThat(statements).isEqualTo(300);
    });

    assertThat(stored("select sum(cents) from rate where country = 'se'")).isEqualTo(150);
    assertThat(app.warnings()).singleElement().asString().contains("clear the EntityManager");
  }

  @Test
  void filteredCollectionsCostNoStatementUnlessUsed() throws Throwable {
    insertMany("insert into customer (id, charged) values (?, 0)", 150);

    shop.request(() -> {
      query(
          "from customer c left join fetch c.card left join fetch c.invoices i where i is null",
          Customer.class);

      // One for the customers, and one for their invoices.
      assertThat(countStatements(() -> fencedById(() -> {}))).isEqualTo(2);
    });
  }

  @Test
  void aLargeSessionIsReadInChunks() throws Throwable {
    insertMany("insert into customer (id, charged) values (?, 0)", 600);

    shop.request(() -> {
      query("from customer c left join fetch c.card left join fetch c.phones", Customer.class);

      // Two chunks of customers, and two of their phones.
      assertThat(countStatements(() -> scopes.fenced(() -> {}))).isBetween(2L, 4L);
    });

    assertThat(app.warnings()).isEmpty();
  }

  @Test
  void clearingTheSessionFreesItsValues() throws Throwable {
    shop.request(() -> {
      WeakReference<Object> invoices = new WeakReference<>(customer().invoices);

      entities.clear();
      System.gc();

      assertThat(invoices.refersTo(null)).isTrue();
    });
  }

  private void insertMany(String statement, int count) {
    otherHost.batchUpdate(
        statement, IntStream.range(10, 10 + count).mapToObj(id -> new Object[] {id}).toList());
  }

  private long countStatements(Runnable work) {
    Statistics statistics =
        entities.getEntityManagerFactory().unwrap(SessionFactory.class).getStatistics();
    statistics.setStatisticsEnabled(true);
    statistics.clear();

    work.run();
    return statistics.getPrepareStatementCount();
  }
}
