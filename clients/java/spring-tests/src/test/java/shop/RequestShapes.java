package shop;

import static org.assertj.core.api.Assertions.assertThat;

import java.math.BigDecimal;
import java.time.OffsetDateTime;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Consumer;
import java.util.function.LongConsumer;
import java.util.function.Supplier;
import org.hibernate.Hibernate;
import org.hibernate.Session;
import org.springframework.jdbc.core.JdbcTemplate;
import shop.Billing.Address;
import shop.Billing.Card;
import shop.Billing.Club;
import shop.Billing.Customer;
import shop.Billing.Invoice;
import shop.Billing.Profile;
import shop.Billing.Rate;
import shop.Billing.Reminder;
import shop.Billing.Settings;
import shop.Billing.Visit;

/** Ordinary requests, most of which make their session differ from the database. */
abstract class RequestShapes extends BillingFixture {
  record Shape(String name, Supplier<Object> controller) {}

  /** Runs work in a locked, transactional method that is given the request's entities. */
  Consumer<Runnable> service;

  List<Shape> shapes() {
    JdbcTemplate jdbc = app.bean(JdbcTemplate.class);

    return List.of(
        new Shape("every mapping", this::editEveryMapping),
        new Shape("values without equals", this::editProfile),
        new Shape("values that the database chooses or rounds", this::recordVisit),
        new Shape("a transient field", this::waiveShipping),
        new Shape("a modified read-only entity", this::discountReadOnly),
        new Shape("a filtered fetch join", () -> charge(customerWithDueInvoices())),
        new Shape("a filtered and a lazy collection of one role", this::chargeAfterLazyLoad),
        new Shape("a filtered eager collection", this::listSomeMembers),
        new Shape("an unrelated count", this::chargeAfterCounting),
        new Shape("a session filter", this::chargeWithSessionFilter),
        new Shape("a collection that is filtered in memory", this::chargeAfterRemovingInMemory),
        new Shape("an assigned collection", this::chargeAssignedInvoices),
        new Shape("a native query", this::chargeDiscountedInvoice),
        new Shape("associations that change on one side", this::changeOwningSides),
        loop("removes", id -> entities.remove(invoice(id))),
        loop("deletes softly", id -> invoice(id).cents = -1),
        loop("moves", id -> invoice(id).customer = entities.find(Customer.class, 2L)),
        loop("deletes in bulk", id -> update("delete from invoice where id = " + id)),
        loop("updates in bulk", id -> update("update invoice set cents = cents + 1")),
        loop(
            "runs native SQL",
            id ->
                entities
                    .createNativeQuery("/* raise */ UPDATE invoice\nSET due = true, CENTS = 1")
                    .executeUpdate()),
        loop("prepares JDBC", id -> jdbc.update("delete from invoice where id = ?", id)),
        loop("runs plain JDBC", id -> jdbc.update("update invoice set cents = 1")),
        loop(
            "moves in a new transaction",
            id -> inNewTransaction(() -> invoice(id).customer = entities.find(Customer.class, 2L))),
        loop(
            "deletes softly in a new transaction",
            id -> inNewTransaction(() -> invoice(id).cents = -1)),
        loop("uses a new transaction", id -> inNewTransaction(() -> invoice(id).cents++)));
  }

  private Shape loop(String name, LongConsumer settle) {
    return new Shape(
        "a loop that " + name,
        () -> {
          Customer customer = customer();
          for (int i = 0; i < customer.invoices.size(); i++) {
            long id = customer.invoices.get(i).id;
            service.accept(() -> settle.accept(id));
          }
          return List.of(charge(customer), invoice(1) == null);
        });
  }

  private List<Long> charge(Customer customer) {
    service.accept(() -> customer.invoices.forEach(invoice -> customer.charged += invoice.cents));
    return customer.invoices.stream().map(invoice -> invoice.cents).toList();
  }

  private Object editEveryMapping() {
    Customer customer = customer();
    Address address = customer.address;
    List<Object> collections = collectionsOf(customer);
    List<Rate> rates = query("from rate", Rate.class);

    customer.phones.add("before the call");
    service.accept(() -> address.city = "Lima");
    service.accept(() -> customer.quotas.put("week", new BigDecimal("1.005")));
    service.accept(() -> customer.branches.forEach(branch -> branch.city += " East"));
    service.accept(() -> customer.memos.add(new Reminder()));
    service.accept(() -> rates.forEach(rate -> rate.cents++));
    service.accept(() -> {});

    assertThat(customer.address).isSameAs(address);
    assertThat(collectionsOf(customer))
        .zipSatisfy(collections, (now, before) -> assertThat(now).isSameAs(before));
    assertThat(app.warnings()).isEmpty();
    return List.of(customer.phones, new TreeMap<>(customer.quotas));
  }

  private Object editProfile() {
    Profile profile = profile();
    Settings settings = profile.settings;
    Billing.Theme theme = profile.theme;
    List<Billing.Theme> earlier = profile.earlierThemes;

    service.accept(() -> settings.colour = "blue");
    service.accept(() -> profile.document = "{\"b\":1,  \"a\":2}");
    service.accept(() -> theme.colour = "green");
    service.accept(() -> profile.points++);
    return List.of(
        profile.settings == settings,
        profile.theme == theme,
        profile.earlierThemes == earlier,
        // The database may reformat the text.
        profile.document.replace(" ", "").contains("\"a\":2"));
  }

  private Object recordVisit() {
    Visit visit = new Visit();
    visit.customer = customer();
    visit.fee = new BigDecimal("1.005");
    visit.began = OffsetDateTime.parse("2026-01-01T10:00:00.123456789+02:00");
    Hibernate.initialize(customer().visits);

    scopes.inTransaction(() -> entities.persist(visit));
    service.accept(() -> {});
    return Arrays.asList(
        visit.fee, visit.began, visit.room, visit.doubleFee, customer().visits.size());
  }

  private Object waiveShipping() {
    Customer customer = customer();
    customer.shipping = 0;

    charge(customer);
    return customer.shipping;
  }

  private Object discountReadOnly() {
    Invoice invoice = entities.find(Invoice.class, 1L, Map.of("org.hibernate.readOnly", true));
    invoice.cents = 1;

    return charge(customer());
  }

  private Object chargeAfterLazyLoad() {
    Hibernate.initialize(entities.find(Customer.class, 2L).invoices);
    return charge(customerWithDueInvoices());
  }

  private Object listSomeMembers() {
    Club club = query("from club c join fetch c.members m where m.id = 2", Club.class).get(0);

    service.accept(() -> {});
    return club.members.size();
  }

  private Object chargeAfterCounting() {
    query("from customer c join fetch c.invoices", Customer.class);
    query("select count(*) from customer c join c.invoices i where i.due", Long.class);

    return charge(customer());
  }

  private Object chargeWithSessionFilter() {
    Session session = entities.unwrap(Session.class);
    session.enableFilter("due");
    Hibernate.initialize(customer().invoices);
    session.disableFilter("due");

    return charge(customer());
  }

  private Object chargeAfterRemovingInMemory() {
    customer().invoices.removeIf(invoice -> !invoice.due);
    return List.of(charge(customer()), charge(customer()));
  }

  private Object chargeAssignedInvoices() {
    customer().invoices = query("from invoice where due", Invoice.class);
    return List.of(charge(customer()), charge(customer()));
  }

  private Object chargeDiscountedInvoice() {
    String discounted = "select id, cents - 10 as cents, due, customer_id from invoice";
    entities.createNativeQuery(discounted, Invoice.class).getResultList();

    return charge(customer());
  }

  private Object changeOwningSides() {
    Customer customer = customer();
    collectionsOf(customer);
    Club club = entities.find(Club.class, 2L);
    Card card = new Card();
    card.customer = customer;

    service.accept(() -> entities.persist(newInvoice(4)));
    service.accept(() -> entities.persist(card));
    service.accept(() -> customer.clubs.add(club));
    return List.of(charge(customer), customer.card == null, club.members.size());
  }
}
